//! The batteries over the time of an evacuation.

use crate::{
    api::outage::BatteryPoint,
    render::{
        table::{row, table, text},
        words::time,
    },
};

/// Rows besides those in which the number of hosts changes.
const EVEN_ROWS: usize = 6;

pub(super) fn render(points: &[BatteryPoint]) -> String {
    let mut made = table(&[">after", ">hosts on", ">load", ">runtime left", ">ends after"]);
    let step = points.len().div_ceil(EVEN_ROWS);
    let whole_seconds = |ms: u64| time(ms / 1000 * 1000);
    for (index, point) in points.iter().enumerate() {
        let next = points.get(index + 1);
        // The last point with so many hosts shows most of what the switch-off before it has gained.
        if index % step == 0 || next.is_none_or(|it| it.hosts_on != point.hosts_on) {
            made.add_row(row([
                whole_seconds(point.at_ms),
                point.hosts_on.to_string(),
                point.load_percent.map_or("-".to_owned(), |it| format!("{it} %")),
                whole_seconds(point.runtime_ms),
                whole_seconds(point.at_ms.saturating_add(point.runtime_ms)),
            ]));
        }
    }
    text(made)
}
