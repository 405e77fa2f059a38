//! Memory of this host that something else than its VMs has: storage daemons, containers, the system.
//!
//! What VMs were promised counts in full, whether they use it or not ([`lifeboat_hypervisor::HostCapacity`]). What
//! else has memory is not promised any, and can only be seen: it is what is neither available nor with a VM's process.
//! Huge pages are set aside for VMs, and the cache of ZFS makes room for them.

use std::fs;
use std::path::Path;

/// Bytes of this host's memory that others have, of which `total` is there and `available` could still be taken.
pub(crate) fn memory_of_others(total: u64, available: u64) -> u64 {
    let text = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let huge = figure(&text("/proc/meminfo"), "Hugetlb:").saturating_mul(1024);
    let cache = text("/proc/spl/kstat/zfs/arcstats");
    let cache = figure(&cache, "size").saturating_sub(figure(&cache, "c_min"));
    [available, huge, cache, of_vms(Path::new("/proc"))]
        .into_iter()
        .fold(total, u64::saturating_sub)
}

/// The last number of the line that begins with this word.
pub(super) fn figure(text: &str, name: &str) -> u64 {
    let line = text.lines().find(|line| line.split_whitespace().next() == Some(name));
    let mut numbers =
        line.into_iter().flat_map(str::split_whitespace).filter_map(|word| word.parse().ok());
    numbers.next_back().unwrap_or(0)
}

pub(super) fn is_qemu(name: &str) -> bool {
    name.contains("qemu") || name.starts_with("kvm")
}

/// Bytes that the processes of VMs have.
fn of_vms(processes: &Path) -> u64 {
    let numbered =
        |process: &fs::DirEntry| process.file_name().to_string_lossy().parse::<u32>().is_ok();
    let processes = fs::read_dir(processes).into_iter().flatten().flatten().filter(numbered);
    let read = |process: &fs::DirEntry, file| fs::read_to_string(process.path().join(file)).ok();
    // The kernel takes far longer to write a status than a name.
    let is_vm = |process: &fs::DirEntry| read(process, "comm").is_some_and(|it| is_qemu(&it));
    let kib =
        processes.filter(is_vm).filter_map(|it| Some(figure(&read(&it, "status")?, "VmRSS:")));
    kib.fold(0, u64::saturating_add).saturating_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_are_found_by_their_names() {
        assert_eq!(figure("MemTotal:  8 kB\nHugetlb:   2048 kB\n", "Hugetlb:"), 2048);
        assert_eq!(figure("name type data\nc_min 4 100\nsize 4 5000\n", "size"), 5000);
        assert_eq!(figure("", "size"), 0);
    }

    #[test]
    fn only_what_vms_have_is_theirs() {
        let processes = std::env::temp_dir().join(format!("lifeboat-proc-{}", std::process::id()));
        for (process, name) in [("1", "init"), ("20", "qemu-system-x86"), ("self", "qemu-kvm")] {
            let directory = processes.join(process);
            fs::create_dir_all(&directory).unwrap();
            let state = format!("Name:\t{name}\nVmSize:\t 900 kB\nVmRSS:\t 100 kB\nThreads:\t3\n");
            fs::write(directory.join("status"), state).unwrap();
            fs::write(directory.join("comm"), name).unwrap();
        }
        assert_eq!(of_vms(&processes), 100 * 1024);
        fs::remove_dir_all(processes).unwrap();
    }

    #[test]
    fn what_is_available_is_nobodys() {
        assert_eq!(memory_of_others(1 << 30, 1 << 30), 0);
        assert!(memory_of_others(u64::MAX, 0) > 1 << 50);
    }
}
