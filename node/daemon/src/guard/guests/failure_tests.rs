//! A guard that cannot see the guests must not take that for a host without any.

use std::{fs, os::unix::fs::symlink};

use super::{Guests, Processes};

#[tokio::test]
async fn a_guard_that_cannot_read_the_process_ids_makes_no_promise() {
    let top = tempfile::tempdir().unwrap();
    let (directory, file) = (top.path().join("qemu"), top.path().join("qemu/db.pid"));
    let mut guests =
        Guests::Libvirt { is_system: true, processes: Processes::new(directory.clone()) };
    let mut is_blind = async || {
        guests.look().await;
        guests.obstacle().is_some_and(|it| it.contains("cannot be watched"))
    };
    assert!(!is_blind().await, "libvirt has not made its directory yet");
    symlink(&directory, &directory).unwrap();
    assert!(is_blind().await);
    fs::remove_file(&directory).and_then(|()| fs::create_dir(&directory)).unwrap();
    symlink(&file, &file).unwrap();
    assert!(is_blind().await);
    fs::remove_file(&file).and_then(|()| fs::write(&file, i32::MAX.to_string())).unwrap();
    assert!(!is_blind().await, "the file has outlived its process");
}
