//! The periods of which a recovery point is kept, and the hours in which a ceiling applies.

use std::str::FromStr;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
const DAY_MINUTES: u16 = 24 * 60;
const DAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];

/// A unit of the calendar, in UTC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Period {
    /// From minute 0.
    Hour,
    /// From midnight.
    Day,
    /// From Monday.
    Week,
    /// From the first.
    Month,
}

impl Period {
    /// The number of the period that a Unix time is in. The next period has the next number.
    pub fn number(self, time_ms: u64) -> u64 {
        let day = time_ms / DAY_MS;
        match self {
            Self::Hour => time_ms / HOUR_MS,
            Self::Day => day,
            // Day 0 was a Thursday.
            Self::Week => (day + 3) / 7,
            Self::Month => {
                // Years that begin in March end with their leap day. Day 0 is 719,468 days after 1 March of year 0.
                let (era, day) = ((day + 719_468) / 146_097, (day + 719_468) % 146_097);
                let year = (day - day / 1460 + day / 36_524 - day / 146_096) / 365;
                let day = day - (365 * year + year / 4 - year / 100);
                (era * 400 + year) * 12 + (5 * day + 2) / 153
            }
        }
    }

    /// The length of the longest such period.
    pub fn longest_ms(self) -> u64 {
        match self {
            Self::Hour => HOUR_MS,
            Self::Day => DAY_MS,
            Self::Week => 7 * DAY_MS,
            Self::Month => 31 * DAY_MS,
        }
    }
}

/// Hours of the week, such as `mon-fri 08:00-18:00`, `sat,sun 00:00-24:00` or `22:00-06:00`. The days are those on which
/// the hours begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hours {
    /// One bit for each day, the lowest for Monday.
    days: u8,
    first_minute: u16,
    minutes: u16,
}

impl Hours {
    /// Whether they include a minute of a day. Monday is day 0.
    pub fn include(self, day: u8, minute: u16) -> bool {
        let began_on = if minute < self.first_minute { day + 6 } else { day };
        (self.days >> (began_on % 7)) & 1 == 1
            && (minute + DAY_MINUTES - self.first_minute) % DAY_MINUTES < self.minutes
    }
}

impl FromStr for Hours {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (list, times) = text.trim().rsplit_once(' ').unwrap_or(("mon-sun", text));
        let day = |name: &str| (0_u8..).zip(DAYS).find(|it| name.trim().eq_ignore_ascii_case(it.1));
        let mut days = 0;
        for range in list.split(',') {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let ((first, _), (last, _)) =
                day(first).zip(day(last)).ok_or("write days as mon, as mon-fri, or as sat,sun")?;
            (0..=(last + 7 - first) % 7).for_each(|later| days |= 1 << ((first + later) % 7));
        }
        let minute = |time: &str| {
            let (hour, minute) = time.split_once(':')?;
            let (hour, minute) = (hour.parse::<u8>().ok()?, minute.parse::<u8>().ok()?);
            let all = u16::from(hour) * 60 + u16::from(minute);
            (minute < 60 && all <= DAY_MINUTES).then_some(all)
        };
        let times =
            times.trim().split_once('-').and_then(|(from, to)| minute(from).zip(minute(to)));
        let (from, to) = times
            .filter(|(from, to)| from != to && *from < DAY_MINUTES)
            .ok_or("write two different times, as 08:00-18:00")?;
        Ok(Self {
            days,
            first_minute: from,
            minutes: if to > from { to - from } else { to + DAY_MINUTES - from },
        })
    }
}
