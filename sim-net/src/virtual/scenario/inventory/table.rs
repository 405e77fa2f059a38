//! Finds the separator, the heading and the columns of a CSV file.

use csv::StringRecord;

/// The columns, each with its other headings. Headings are compared in lower case, letters only.
const COLUMNS: [(&str, &[&str]); 10] = [
    ("name", &["vm", "vmname"]),
    ("host", &["hostname"]),
    ("memory", &["ram"]),
    ("dirty_rate", &[]),
    ("working_set", &[]),
    ("priority", &[]),
    ("group", &[]),
    ("disk", &[]),
    ("state", &["powerstate"]),
    ("template", &[]),
];
/// The first so many of them are required.
const REQUIRED: usize = 3;
const SIZES: [&str; 3] = ["memory", "working_set", "disk"];
const SIZE_UNITS: [&str; 4] = ["MiB", "GiB", "MB", "GB"];
const SEPARATORS: [u8; 3] = [b',', b';', b'\t'];
/// The heading is among the first so many rows that are not blank.
const HEADING_WITHIN: usize = 5;

/// A column that is read.
pub(super) struct Column {
    pub(super) name: &'static str,
    pub(super) index: usize,
    /// The unit of its bare numbers, if the heading gives one.
    pub(super) unit: Option<&'static str>,
}

#[derive(Default)]
pub(super) struct Table {
    pub(super) columns: Vec<Column>,
    /// The number of headings, without empty ones at the end.
    pub(super) width: usize,
    /// The headings of the other columns.
    pub(super) ignored: Vec<String>,
    /// The rows below the heading, each with its line.
    pub(super) rows: Vec<(usize, StringRecord)>,
}

impl Table {
    /// # Errors
    /// The heading's line, and what is wrong with it.
    pub(super) fn read(text: &str) -> Result<Self, (usize, String)> {
        let starts = SEPARATORS.into_iter().flat_map(|separator| {
            let first = rows(text, separator).take(HEADING_WITHIN).enumerate();
            first.map(move |(place, (line, row))| (separator, place, line, row))
        });
        let best =
            starts.min_by_key(|(_, place, _, row)| (std::cmp::Reverse(columns(row).len()), *place));
        let Some((separator, place, line, heading)) = best else { return Ok(Self::default()) };
        let mut columns = columns(&heading);
        for (name, _) in &COLUMNS[..REQUIRED] {
            if !columns.iter().any(|column| column.name == *name) {
                let what = format!(
                    "the column \"{name}\" is missing; the heading needs name, host and memory"
                );
                return Err((line, what));
            }
        }
        for (name, _) in COLUMNS {
            if columns.iter().filter(|column| column.name == name).count() > 1 {
                return Err((line, format!("the column \"{name}\" is there twice")));
            }
        }
        // RVTools gives memory in MiB without saying so.
        if ["VM", "Powerstate"]
            .iter()
            .all(|name| heading.iter().any(|one| one.eq_ignore_ascii_case(name)))
        {
            for column in columns.iter_mut().filter(|column| column.name == "memory") {
                column.unit.get_or_insert("MiB");
            }
        }
        let named = || heading.iter().enumerate().filter(|(_, name)| !name.is_empty());
        let ignored = named().filter(|(index, _)| columns.iter().all(|one| one.index != *index));
        Ok(Self {
            ignored: ignored.map(|(_, name)| name.to_owned()).collect(),
            width: named().last().map_or(0, |(index, _)| index + 1),
            rows: rows(text, separator).skip(place + 1).collect(),
            columns,
        })
    }
}

fn columns(heading: &StringRecord) -> Vec<Column> {
    let plain = |text: &str| -> String {
        text.chars()
            .filter(|letter| letter.is_alphanumeric())
            .flat_map(char::to_lowercase)
            .collect()
    };
    let column = |(index, heading): (usize, &str)| {
        let heading = plain(heading);
        COLUMNS.iter().find_map(|(name, others)| {
            let is_it = |text: &str| text == plain(name) || others.contains(&text);
            let has_unit = |unit: &&str| heading.strip_suffix(&plain(unit)).is_some_and(is_it);
            let unit = SIZE_UNITS.into_iter().find(has_unit).filter(|_| SIZES.contains(name));
            (unit.is_some() || is_it(&heading)).then_some(Column { name, index, unit })
        })
    };
    heading.iter().enumerate().filter_map(column).collect()
}

/// The rows that are not blank, each with its line.
fn rows(text: &str, separator: u8) -> impl Iterator<Item = (usize, StringRecord)> {
    let reader = csv::ReaderBuilder::new()
        .delimiter(separator)
        .has_headers(false)
        .flexible(true)
        .trim(csv::Trim::All)
        .from_reader(text.as_bytes());
    let (mut at, mut number) = (0, 1);
    let with_line = move |row: StringRecord| {
        // Blank lines before a row count as its beginning.
        let start = row.position().map_or(at, |start| start.byte() as usize);
        let start = text.len() - text.as_bytes()[start..].trim_ascii_start().len();
        number += text.as_bytes()[at..start].iter().filter(|byte| **byte == b'\n').count();
        at = start;
        (number, row)
    };
    reader
        .into_records()
        .map(|row| row.expect("text in memory is read, and is UTF-8"))
        .filter(|row| !row.iter().all(str::is_empty))
        .map(with_line)
}
