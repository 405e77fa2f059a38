//! How much of each guest's memory can be other than zero, judged by its QEMU process.
//!
//! Private anonymous memory that is neither resident nor swapped out has never been written, or has been given back.
//! That does not hold for memory that a file backs or another process shares, which includes huge pages.
//!
//! Invariant: a figure is an upper bound. In doubt there is none, and all of the guest's memory counts.

use std::{collections::BTreeMap, fs, path::Path, time::Duration};

use lifeboat_protocol::VmId;
use tokio::sync::mpsc::{Receiver, channel};

use super::memory_of_others::{figure, is_qemu};
use crate::drivers::background::Background;

const SAMPLE_EVERY: Duration = Duration::from_secs(10);

/// Bytes by VM. They include QEMU's own memory.
pub(crate) type Touched = BTreeMap<VmId, u64>;

/// Samples this host's QEMU processes until the receiver is dropped.
pub(crate) fn watch(background: &mut Background) -> Receiver<Touched> {
    let (sender, receiver) = channel(1);
    background.spawn("touched memory", async move {
        // Reading the command line of a hung process can block.
        while let Ok(touched) = tokio::task::spawn_blocking(|| sample(Path::new("/proc"))).await
            && sender.send(touched).await.is_ok()
        {
            tokio::time::sleep(SAMPLE_EVERY).await;
        }
    });
    receiver
}

fn sample(processes: &Path) -> Touched {
    let mut all = Touched::new();
    let processes = fs::read_dir(processes).into_iter().flatten().flatten();
    for (vm, bytes) in processes.filter_map(|process| of_process(&process.path())) {
        // Any process can claim a UUID, so the largest figure holds.
        let known = all.entry(vm).or_default();
        *known = bytes.unwrap_or(u64::MAX).max(*known);
    }
    all.retain(|_, bytes| *bytes < u64::MAX);
    all
}

/// The VM that a process runs, and its figure if it has one.
fn of_process(directory: &Path) -> Option<(VmId, Option<u64>)> {
    let read =
        |name| Some(String::from_utf8_lossy(&fs::read(directory.join(name)).ok()?).into_owned());
    read("comm").filter(|name| is_qemu(name))?;
    let command = read("cmdline")?;
    let uuid = command.split('\0').skip_while(|argument| *argument != "-uuid").nth(1)?;
    let vm = VmId(u128::from_str_radix(&uuid.replace('-', ""), 16).ok()?.to_be_bytes());
    let status = read("status").filter(|_| has_only_private_memory(&command)).unwrap_or_default();
    let (resident, swapped) = (figure(&status, "RssAnon:"), figure(&status, "VmSwap:"));
    Some((vm, (resident > 0).then(|| resident.saturating_add(swapped).saturating_mul(1024))))
}

fn has_only_private_memory(command: &str) -> bool {
    let is_anonymous = command.split("memory-backend-").skip(1).all(|kind| kind.starts_with("ram"));
    let signs = ["\0-mem-path\0", "share=on", "share=yes", "\"share\":true"];
    is_anonymous && !signs.iter().any(|sign| command.contains(sign))
}

#[cfg(test)]
mod tests {
    use super::*;

    const UUID: &str = "00010203-0405-0607-0809-0a0b0c0d0e0f";
    const RAM: &str = r#"-object {"qom-type":"memory-backend-ram","id":"pc.ram"}"#;
    const STATUS: &str = "VmRSS:\t 900 kB\nRssAnon:\t 100 kB\nVmSwap:\t 20 kB\n";

    /// The figure in KiB, given the name, further arguments and status of some processes with one UUID.
    fn kib(processes: &[(&str, &str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        for (number, (name, arguments, status)) in processes.iter().enumerate() {
            let directory = root.path().join(number.to_string());
            fs::create_dir(&directory).unwrap();
            let command = format!("{name} -uuid {UUID} {arguments} ").replace(' ', "\0");
            for (file, text) in [("comm", *name), ("cmdline", &command), ("status", status)] {
                fs::write(directory.join(file), text).unwrap();
            }
        }
        let vm = VmId(std::array::from_fn(|index| index as u8));
        sample(root.path()).get(&vm).map(|bytes| bytes / 1024)
    }

    #[test]
    fn resident_and_swapped_memory_count() {
        assert_eq!(kib(&[("qemu-system-x86", RAM, STATUS)]), Some(120));
        assert_eq!(kib(&[("kvm", "", STATUS), ("qemu-kvm", "", "RssAnon: 1 kB")]), Some(120));
        assert_eq!(kib(&[("sh", RAM, STATUS)]), None);
    }

    #[test]
    fn in_doubt_there_is_no_figure() {
        for arguments in [
            r#"-object {"qom-type":"memory-backend-file","mem-path":"/dev/hugepages"}"#,
            r#"-object {"qom-type":"memory-backend-ram","share":true}"#,
            "-object memory-backend-ram,id=a -object memory-backend-memfd,id=b",
            "-mem-path /dev/hugepages",
        ] {
            assert_eq!(kib(&[("qemu-kvm", arguments, STATUS)]), None, "{arguments}");
            assert_eq!(kib(&[("qemu-kvm", arguments, STATUS), ("qemu", RAM, STATUS)]), None);
        }
        assert_eq!(kib(&[("qemu-kvm", RAM, "State:\tZ (zombie)\n")]), None);
    }
}
