//! Parsers for the values of arguments.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use lifeboat_protocol::restart::Consent;

use crate::api::LONGEST_DEADLINE;
use crate::config::{DEFAULT_PORT, address::refuse_ambiguous};
use crate::units::parse_duration;

pub(crate) fn consent() -> impl TypedValueParser<Value = Consent> {
    let names = [Consent::Never, Consent::IfLate, Consent::Always].map(Consent::name);
    PossibleValuesParser::new(names).try_map(|name| name.to_lowercase().parse())
}

pub(crate) fn name(text: &str) -> Result<String, String> {
    match text.trim() {
        "" => Err("a name is missing; separate several with a comma or a space".to_owned()),
        name => Ok(name.to_owned()),
    }
}

pub(crate) fn deadline(text: &str) -> Result<Duration, String> {
    if text.trim_start().starts_with('-') {
        return Err(format!("{text} is in the past; a deadline counts from now, such as 20m"));
    }
    let deadline = parse_duration(text).map_err(|error| error.to_string())?;
    match deadline.as_millis() {
        0 => Err(format!("{text} from now is past already; leave --deadline out for none")),
        _ if deadline > LONGEST_DEADLINE => {
            Err(format!("{text} is more than a year; leave --deadline out for none"))
        }
        _ => Ok(deadline),
    }
}

pub(crate) fn address(text: &str) -> Result<SocketAddr, String> {
    refuse_ambiguous(text)?;
    let with_port = text.parse::<SocketAddr>();
    let bracketed = text.strip_prefix('[').and_then(|text| text.strip_suffix(']'));
    let alone = || match bracketed {
        Some(inner) => inner.parse::<Ipv6Addr>().map(IpAddr::V6),
        None => text.parse::<IpAddr>(),
    };
    with_port.or_else(|_| alone().map(|ip| (ip, DEFAULT_PORT).into())).map_err(|_| {
        "it must be an IP address, with or without a port, such as 10.1.0.11:7420 or [fd00::1]:7420"
            .to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_need_not_be_written() {
        let check = |text: &str, expect: &str| {
            assert_eq!(address(text).map(|address| address.to_string()), Ok(expect.to_owned()));
        };
        check("10.0.0.1", "10.0.0.1:7420");
        check("10.0.0.1:99", "10.0.0.1:99");
        check("fd00::1", "[fd00::1]:7420");
        check("[fd00::1]", "[fd00::1]:7420");
        check("[fd00::1]:99", "[fd00::1]:99");
        check("fe80::5054:ff:fe12:3456", "[fe80::5054:ff:fe12:3456]:7420");
        check("fd00::1:2", "[fd00::1:2]:7420");
        check("fd00::7420", "[fd00::7420]:7420");
        check("[::1:7420]", "[::1:7420]:7420");
    }

    #[test]
    fn a_port_after_an_ipv6_address_needs_brackets() {
        for (text, advice) in [("::1:7420", "[::1]:7420"), ("fd00::5:7421", "[fd00::5]:7421")] {
            assert!(address(text).unwrap_err().contains(advice), "{text}");
            let refusal = crate::config::address::Address::with_default_port(text).unwrap_err();
            assert!(refusal.contains(advice), "{text}");
        }
    }
}
