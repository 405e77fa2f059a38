//! Something of each of thousands of nodes, found in one step.
//!
//! A steward looks its speaker up several times for each message, and a binary search through a thousand peers misses
//! the processor's cache at nearly every step.
//!
//! Invariant: more than half of the slots are free, and each node's place stands in a slot that is reached from its
//! hash without passing a free one (open addressing). The order of iteration is that of the map.

use alloc::vec::Vec;
use core::{
    hash::{Hash, Hasher},
    ops::Deref,
};

use super::Map;
use crate::ids::NodeId;

/// A slot that holds no place.
const FREE: u32 = u32::MAX;

/// A [`Map`] by nodes with a hash table of their places.
#[derive(Debug, Clone)]
pub struct ByNode<V> {
    map: Map<NodeId, V>,
    slots: Vec<u32>,
}

impl<V> ByNode<V> {
    /// The slot that holds a node's place, or would.
    fn slot(&self, node: NodeId) -> usize {
        let mask = self.slots.len() - 1;
        // Fibonacci hashing: ids of similar names differ in few bits.
        let mut slot = (node.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40) as usize & mask;
        while self.map.0.get(self.slots[slot] as usize).is_some_and(|(other, _)| *other != node) {
            slot = (slot + 1) & mask;
        }
        slot
    }

    /// Beyond the map's end if it has none.
    fn place(&self, node: NodeId) -> usize {
        self.slots[self.slot(node)] as usize
    }

    fn note(&mut self, place: usize) {
        let slot = self.slot(self.map.0[place].0);
        self.slots[slot] = place as u32;
    }

    fn note_all(&mut self) {
        self.slots.clear();
        self.slots.resize((self.map.len() * 4).next_power_of_two(), FREE);
        (0..self.map.len()).for_each(|place| self.note(place));
    }

    /// What there is of a node.
    pub fn get(&self, node: &NodeId) -> Option<&V> {
        self.map.0.get(self.place(*node)).map(|(_, value)| value)
    }

    /// The same, to be changed.
    pub fn get_mut(&mut self, node: &NodeId) -> Option<&mut V> {
        let place = self.place(*node);
        self.map.0.get_mut(place).map(|(_, value)| value)
    }

    /// The same, made if there is nothing.
    pub fn get_or_insert_with(&mut self, node: NodeId, make: impl FnOnce() -> V) -> &mut V {
        let mut place = self.place(node);
        if place >= self.map.len() {
            place = self.map.0.partition_point(|(other, _)| *other < node);
            self.map.0.insert(place, (node, make()));
            if self.map.len() * 2 >= self.slots.len() {
                self.note_all();
            } else {
                for slot in &mut self.slots {
                    *slot = slot.saturating_add((*slot >= place as u32).into());
                }
                self.note(place);
            }
        }
        &mut self.map.0[place].1
    }

    /// Forgets a node.
    pub fn remove(&mut self, node: &NodeId) {
        if self.map.remove(node).is_some() {
            self.note_all();
        }
    }

    /// All nodes, with values that may be changed.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&NodeId, &mut V)> {
        self.map.iter_mut()
    }
}

impl<V> Default for ByNode<V> {
    fn default() -> Self {
        Self { map: Map::new(), slots: alloc::vec![FREE] }
    }
}

impl<V> Deref for ByNode<V> {
    type Target = Map<NodeId, V>;
    fn deref(&self) -> &Self::Target {
        &self.map
    }
}

/// The slots depend on who came first; two that differ in them alone are the same.
impl<V: PartialEq> PartialEq for ByNode<V> {
    fn eq(&self, other: &Self) -> bool {
        self.map == other.map
    }
}

impl<V: Eq> Eq for ByNode<V> {}

impl<V: Hash> Hash for ByNode<V> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.map.hash(state);
    }
}
