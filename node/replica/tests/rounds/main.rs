//! Sessions, rounds and the exchange of blocks, on disks in memory.

mod calendar;
mod conformance;
mod exchange;
mod last_copy;
mod live;
mod passes;
mod points;
mod sessions;
mod site;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

struct Random(u64);

impl Random {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 16) % limit
    }
}
