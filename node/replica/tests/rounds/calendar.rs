//! Weeks, months and hours of the week.

use lifeboat_replica::calendar::{Hours, Period};

const DAY_MS: u64 = 86_400_000;

#[test]
fn weeks_begin_on_mondays_and_months_have_their_lengths() {
    // Saturday, 1 January 2000, to the end of 2100.
    let days = 10_957..10_957 + 36_890;
    let lengths = |period: Period| {
        let numbers = Vec::from_iter(days.clone().map(|day| period.number(day * DAY_MS)));
        assert!(numbers.windows(2).all(|it| it[1] - it[0] <= 1));
        Vec::from_iter(numbers.chunk_by(PartialEq::eq).map(<[u64]>::len))
    };
    assert_eq!(lengths(Period::Week)[..3], [2, 7, 7]);
    for (year, months) in (2000..).zip(lengths(Period::Month).chunks(12)) {
        let february = if year % 4 == 0 && year != 2100 { 29 } else { 28 };
        assert_eq!(months, [31, february, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31], "{year}");
    }
}

#[test]
fn hours_may_cross_midnight_and_the_end_of_the_week() {
    let included = |text: &str| {
        let hours: Hours = text.parse().unwrap();
        Vec::from_iter((0..7 * 24).filter(|at| hours.include((at / 24) as u8, at % 24 * 60)))
    };
    assert_eq!(included("Mon-Tue 08:00-10:00"), [8, 9, 32, 33]);
    assert_eq!(included("sun-mon 23:00-01:00"), [0, 23, 24, 167]);
    assert_eq!(included("00:00-24:00").len(), 168);
    for text in
        ["", "mon", "8-18", "08:00-08:00", "08:60-09:00", "08:00-24:01", "monday 08:00-09:00"]
    {
        assert!(text.parse::<Hours>().is_err(), "{text}");
    }
}
