//! An allocator that hands out next what was freed last.
//!
//! Simulated daemons take turns, and each step makes dozens of small, short-lived lists. mimalloc goes through a whole
//! page before it uses a block again, and by then the block has left the processor's cache. So each thread keeps
//! the last few of each size.
//!
//! Invariant: a small block always has the full size of its class, so it serves every layout of that class.
//! What a thread has kept when it ends is not freed: a mebibyte at most.

use std::{
    alloc::{GlobalAlloc, Layout},
    cell::Cell,
    ptr,
};

use mimalloc::MiMalloc;

/// Size of the smallest class, and the alignment of all, bytes. Each further class is twice as large.
const SMALLEST: usize = 16;
/// Classes: up to 8 KiB.
const CLASSES: usize = 10;
/// Blocks that are kept of each class.
const KEPT: usize = 64;

/// Free blocks of one class, the last on top.
struct Stack {
    height: Cell<usize>,
    blocks: [Cell<*mut u8>; KEPT],
}

thread_local! {
    static FREE: [Stack; CLASSES] = const { [const { Stack::new() }; CLASSES] };
}

impl Stack {
    const fn new() -> Self {
        Self { height: Cell::new(0), blocks: [const { Cell::new(ptr::null_mut()) }; KEPT] }
    }

    fn pop(&self) -> Option<*mut u8> {
        let top = self.height.get().checked_sub(1)?;
        self.height.set(top);
        self.blocks.get(top).map(Cell::get)
    }

    /// Whether there was room for it.
    fn push(&self, block: *mut u8) -> bool {
        let Some(top) = self.blocks.get(self.height.get()) else { return false };
        top.set(block);
        self.height.update(|height| height + 1);
        true
    }
}

/// The class of a small layout, and the layout of its blocks.
fn class_of(size: usize, align: usize) -> Option<(usize, Layout)> {
    if size > SMALLEST << (CLASSES - 1) || align > SMALLEST {
        return None;
    }
    let size = size.max(SMALLEST).next_power_of_two();
    Some((
        (size / SMALLEST).trailing_zeros() as usize,
        Layout::from_size_align(size, SMALLEST).ok()?,
    ))
}

/// mimalloc behind the blocks that each thread keeps.
pub(crate) struct Warm;

// SAFETY: every block comes from mimalloc and goes back to it with the same layout, which is at least as large and as
// aligned as was asked for. A kept block is on one stack only, and in nobody's use.
unsafe impl GlobalAlloc for Warm {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let class = class_of(layout.size(), layout.align());
        let kept = class.and_then(|(class, _)| FREE.with(|free| free[class].pop()));
        // SAFETY: neither layout is empty.
        kept.unwrap_or_else(|| unsafe { MiMalloc.alloc(class.map_or(layout, |(_, whole)| whole)) })
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        let class = class_of(layout.size(), layout.align());
        if !class.is_some_and(|(class, _)| FREE.with(|free| free[class].push(block))) {
            // SAFETY: `alloc` has got it from there with this layout.
            unsafe { MiMalloc.dealloc(block, class.map_or(layout, |(_, whole)| whole)) }
        }
    }
}
