//! Lists of byte ranges. Each is in order, and its ranges do not overlap.

use std::ops::Range;

/// The parts of `all` that are in none of the `ranges`, which lie within it.
pub fn between(ranges: &[Range<u64>], all: Range<u64>) -> Vec<Range<u64>> {
    let starts = [all.start].into_iter().chain(ranges.iter().map(|range| range.end));
    let ends = ranges.iter().map(|range| range.start).chain([all.end]);
    starts.zip(ends).map(|(start, end)| start..end).filter(|range| !range.is_empty()).collect()
}

/// The parts that are in both lists.
pub fn overlap(mut one: &[Range<u64>], mut other: &[Range<u64>]) -> Vec<Range<u64>> {
    let mut both = Vec::new();
    while let ([a, after_a @ ..], [b, after_b @ ..]) = (one, other) {
        both.extend(Some(a.start.max(b.start)..a.end.min(b.end)).filter(|it| !it.is_empty()));
        if a.end < b.end { one = after_a } else { other = after_b }
    }
    both
}

/// The parts that are in any of these ranges, which may overlap and be in any order.
pub fn union(mut ranges: Vec<Range<u64>>) -> Vec<Range<u64>> {
    ranges.sort_by_key(|it| it.start);
    ranges.dedup_by(|next, last| {
        let is_joined = next.start <= last.end;
        if is_joined {
            last.end = last.end.max(next.end);
        }
        is_joined
    });
    ranges
}

/// The parts of the `ranges` that lie within `all`.
pub fn within(ranges: &[Range<u64>], all: Range<u64>) -> Vec<Range<u64>> {
    overlap(&ranges[ranges.partition_point(|it| it.end <= all.start)..], &[all])
}

/// The bytes in all ranges together.
pub fn length(ranges: &[Range<u64>]) -> u64 {
    ranges.iter().map(|range| range.end - range.start).sum()
}
