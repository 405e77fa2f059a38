//! The order in which VMs boot. Each maps to those that must be ready before it.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

/// Everything that `vm` needs, directly or not. It contains `vm` itself if that is part of a cycle.
pub fn needs<T: Ord + Copy>(after: &BTreeMap<T, BTreeSet<T>>, vm: T) -> BTreeSet<T> {
    let (mut found, mut open) = (BTreeSet::new(), Vec::from([vm]));
    while let Some(next) = open.pop() {
        open.extend(after.get(&next).into_iter().flatten().filter(|it| found.insert(**it)));
    }
    found
}

/// Those that `vm` can wait for: they boot too, and do not need it in turn.
pub fn awaited<T: Ord + Copy>(after: &BTreeMap<T, BTreeSet<T>>, vm: T) -> BTreeSet<T> {
    let direct = after.get(&vm).into_iter().flatten().copied();
    direct.filter(|it| after.contains_key(it) && !needs(after, *it).contains(&vm)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_waits_in_a_cycle_or_for_a_vm_that_does_not_boot() {
        let after =
            [(1, [2, 9].into()), (2, [3].into()), (3, [2, 4].into()), (4, [4].into())].into();
        assert_eq!(
            [1, 2, 3, 4].map(|vm| needs(&after, vm).contains(&vm)),
            [false, true, true, true]
        );
        assert_eq!(
            [1, 2, 3, 4].map(|vm| awaited(&after, vm)),
            [[2].into(), [].into(), [4].into(), [].into()]
        );
    }
}
