//! Dirty rates of guests that rest.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::{DEADLINE, Lab, guest};
use crate::{Hypervisor, VmId};

/// One look meets some 65 pages of such a guest: by chance it finds a quiet one busier than it is. Looks are averaged,
/// so that this holds sooner or later, but not of the first one.
#[tokio::test]
#[ignore = "needs the lab"]
async fn how_fast_a_guest_rewrites_its_memory_is_known_before_it_moves() {
    let (lab, quiet, busy) = (Lab::open().await, guest(1), guest(23));
    let began = Instant::now();
    loop {
        let (quiet, busy) = (measured(&lab, quiet).await, measured(&lab, busy).await);
        println!("rewriting 1 MB/s: {quiet} bytes a second; 20 MB/s: {busy}");
        if busy > 4 << 20 && quiet < busy / 2 {
            return;
        }
        assert!(began.elapsed() < DEADLINE, "the one that rewrites more is not told apart");
        sleep(Duration::from_secs(1)).await;
    }
}

async fn measured(lab: &Lab, vm: VmId) -> u64 {
    let began = Instant::now();
    loop {
        let vms = lab.source.vms().await.unwrap();
        let listed = vms.iter().find(|one| one.id == vm).unwrap();
        if let Some(rate) = listed.dirty_rate {
            return rate;
        }
        assert!(began.elapsed() < DEADLINE, "nothing was measured");
        sleep(Duration::from_millis(200)).await;
    }
}
