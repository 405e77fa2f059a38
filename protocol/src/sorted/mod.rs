//! A map and a set that are sorted vectors.
//!
//! What a node keeps is small (a link or two, a few moves, its peers), changes seldom, and is walked through after
//! every message. B-trees took a quarter of a node's processor time for that. These have the same order and the same
//! method names; inserting and removing take time in proportion to the length.
//!
//! Invariant: keys ascend strictly.

mod by_node;
mod map;
mod set;

pub use self::{
    by_node::ByNode,
    map::{Entry, Map},
    set::Set,
};

#[cfg(test)]
mod tests {
    use alloc::{
        collections::{BTreeMap, BTreeSet},
        vec::Vec,
    };

    use proptest::prelude::*;

    use super::*;
    use crate::ids::{NodeId, mixed};

    proptest! {
        #[test]
        fn a_map_does_what_a_b_tree_does(first: Vec<(u8, u8)>, steps: Vec<(u8, u8, u8)>) {
            let mut map = Map::from_iter(first.clone());
            let mut tree = BTreeMap::from_iter(first);
            for (what, key, value) in steps {
                match what % 5 {
                    0 => assert_eq!(map.insert(key, value), tree.insert(key, value)),
                    1 => assert_eq!(map.remove(&key), tree.remove(&key)),
                    2 => assert_eq!(map.entry(key).or_insert(value), tree.entry(key).or_insert(value)),
                    3 => assert_eq!(map.get(&key), tree.get(&key)),
                    _ => {
                        map.retain(|key, _| key % 8 != value % 8);
                        tree.retain(|key, _| key % 8 != value % 8);
                    }
                }
                assert!(map.iter().eq(&tree));
            }
        }

        #[test]
        fn nodes_are_found_whoever_comes_and_goes(steps: Vec<(u8, u8)>) {
            let (mut all, mut tree) = (ByNode::default(), BTreeMap::new());
            let node = |number: u8| NodeId(mixed(1, u64::from(number % 64)));
            for (number, value) in steps {
                if value % 4 == 0 {
                    all.remove(&node(number));
                    tree.remove(&node(number));
                } else {
                    let kept = all.get_or_insert_with(node(number), || value);
                    assert_eq!(kept, tree.entry(node(number)).or_insert(value));
                }
                assert!(all.iter().eq(&tree));
                assert!((0..64).map(node).all(|node| all.get(&node) == tree.get(&node)));
            }
        }

        #[test]
        fn a_set_does_what_a_b_tree_does(first: Vec<u8>, steps: Vec<(bool, u8)>) {
            let (first_set, first_tree) = (Set::from_iter(first.clone()), BTreeSet::from_iter(first));
            let (mut set, mut tree) = (first_set.clone(), first_tree.clone());
            for (adds, key) in steps {
                match adds {
                    true => assert_eq!(set.insert(key), tree.insert(key)),
                    false => assert_eq!(set.remove(&key), tree.remove(&key)),
                }
                assert!(set.iter().eq(&tree));
                assert_eq!(set.is_subset(&first_set), tree.is_subset(&first_tree));
            }
        }
    }
}
