//! Maps everyday spellings of units to the standard ones.

/// The accepted units, for a rate whose spelling leaves open whether it counts bits or bytes.
pub(crate) const BITS_OR_BYTES: &str =
    "units such as Mbit/s or MB/s, which say whether bits or bytes are meant";
/// The accepted units, for a duration in `M`.
pub(crate) const MINUTES_OR_MONTHS: &str = "m for minutes (M could mean months), s, h, d";

/// A size unit in any letter case. A prefix alone is binary, as in virsh: `2G` is `2GiB`.
pub(crate) fn size(unit: &str) -> Option<String> {
    let lower = unit.to_ascii_lowercase();
    let stem = ["bytes", "byte", "b"].iter().find_map(|name| lower.strip_suffix(name));
    let standard = match stem {
        Some(stem) => prefix(stem)?,
        None => prefix(&format!("{}i", lower.strip_suffix('i').unwrap_or(&lower)))?,
    };
    Some(format!("{standard}B"))
}

/// Why a rate's unit is not understood.
pub(crate) enum Unclear {
    Unknown,
    BitsOrBytes,
}

/// A rate unit such as `Gbps`, `mbit` or `MByte/s`.
pub(crate) fn rate(unit: &str) -> Result<String, Unclear> {
    let lower = unit.to_ascii_lowercase();
    let timed = ["/sec", "/s", "ps"].iter().find_map(|time| lower.strip_suffix(time));
    let amount = timed.unwrap_or(&lower);
    let named = |names: &[&str]| names.iter().find_map(|name| prefix(amount.strip_suffix(name)?));
    if let Some(prefix) = named(&["bits", "bit"]) {
        return Ok(format!("{prefix}bit/s"));
    }
    if let Some(prefix) = named(&["bytes", "byte"]).filter(|_| timed.is_some()) {
        return Ok(format!("{prefix}B/s"));
    }
    let Some(prefix) = named(&["b"]).filter(|_| timed.is_some()) else {
        return Err(if prefix(amount).is_some() { Unclear::BitsOrBytes } else { Unclear::Unknown });
    };
    // Only the case of the `b` tells them apart, so the other letters must show that case was minded.
    let is_upper = |at: usize| unit.as_bytes()[at].is_ascii_uppercase();
    let is_minded =
        !is_upper(unit.len() - 1) && (is_upper(0) || !lower.starts_with(['m', 'g', 't']));
    match (is_minded, is_upper(amount.len() - 1)) {
        (false, _) => Err(Unclear::BitsOrBytes),
        (true, true) => Ok(format!("{prefix}B/s")),
        (true, false) => Ok(format!("{prefix}bit/s")),
    }
}

/// Whether a duration has the unit `M`.
pub(crate) fn has_months_or_minutes(duration: &str) -> bool {
    duration.split(|letter: char| !letter.is_alphabetic()).any(|unit| unit == "M")
}

fn prefix(lower: &str) -> Option<&'static str> {
    let all = ["", "k", "M", "G", "T", "Ki", "Mi", "Gi", "Ti"];
    all.into_iter().find(|prefix| prefix.eq_ignore_ascii_case(lower))
}

#[cfg(test)]
mod tests {
    use crate::{ByteSize, Rate, parse_duration};

    #[test]
    fn everyday_spellings_equal_the_standard_ones() {
        for text in ["2G", "2g", "2 gib", "2Gi", "2048M", "2048 MIB"] {
            assert_eq!(text.parse(), Ok(ByteSize(2 << 30)), "{text}");
        }
        for text in ["2gb", "2 GByte", "2000000KB", "2000000000 bytes"] {
            assert_eq!(text.parse(), Ok(ByteSize(2_000_000_000)), "{text}");
        }
        let rates =
            ["0.2Gbps", "200mbit", "200MBit/s", "200 Mb/s", "200000kbps", "25MBps", "25 MByte/sec"];
        for text in rates {
            assert_eq!(text.parse(), Ok(Rate::from_bits_per_sec(200_000_000)), "{text}");
        }
        for text in ["60 Min", "1H", "1 Hour", "30MIN 1800S"] {
            assert_eq!(parse_duration(text), parse_duration("1h"), "{text}");
        }
    }

    #[test]
    fn ambiguous_spellings_are_refused_with_the_cause() {
        for text in ["1G", "200mbps", "200mb/s", "200MBPS", "1GB/S"] {
            let error = text.parse::<Rate>().unwrap_err().to_string();
            assert!(error.contains("bits or bytes"), "{text}: {error}");
        }
        for text in ["20M", "1h 20 M"] {
            let error = parse_duration(text).unwrap_err().to_string();
            assert!(error.contains("m for minutes"), "{text}: {error}");
        }
    }

    #[test]
    fn a_unit_of_another_quantity_is_refused() {
        for text in ["200MB", "200ms", "1/s", "1\u{e9}b/s", "1ps"] {
            assert!(text.parse::<Rate>().is_err(), "{text}");
        }
        for text in ["2Gbit", "2MB/s", "2i", "2m\u{e9}", "2ms"] {
            assert!(text.parse::<ByteSize>().is_err(), "{text}");
        }
    }
}
