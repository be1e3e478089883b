//! The names and sizes that the kernel may keep.

use crate::rig::*;
use holdfast_fs_vfs::{KernelFeatures, ROOT, RenameArgs};
use std::time::Duration;

fn expiries(m: &Mount, of: &str) -> usize {
    m.kernel.notes.lock().iter().filter(|note| **note == Note::Entry(ROOT, name(of))).count()
}

#[tokio::test]
async fn a_kernel_that_cannot_expire_names_caches_none() {
    let rig = Rig::new().await;
    let (m, other) = (rig.mount().await, rig.mount().await);
    m.set_kernel(KernelFeatures { expires_names: false, ..Default::default() });
    m.mkdir(ROOT, "sub").await;
    assert_eq!(m.find(ROOT, "sub").await.unwrap().entry_valid, Duration::ZERO);
    other.file("new").await;
    assert_eq!(expiries(&m, "sub"), 0);
}

#[tokio::test(start_paused = true)]
async fn a_name_sent_just_before_a_recall_is_expired_twice() {
    let rig = Rig::new().await;
    let (m, other) = (rig.mount().await, rig.mount().await);
    m.mkdir(ROOT, "sub").await;
    m.find(ROOT, "sub").await.unwrap();
    other.file("new").await;
    assert_eq!(expiries(&m, "sub"), 1);
    assert!(m.kernel.notes.lock().windows(2).any(|pair| pair == [Note::Awaited(WHO.pid), Note::Entry(ROOT, name("sub"))]));
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(expiries(&m, "sub"), 2);
}

#[tokio::test]
async fn a_name_renamed_into_a_directory_without_a_grant_is_expired() {
    let rig = Rig::new().await;
    let (m, other) = (rig.mount().await, rig.mount().await);
    let from = m.mkdir(ROOT, "from").await;
    other.file("new").await;
    rig.clock.advance(2_000_000_000);
    m.mkdir(from, "moved").await;
    assert!(!m.find(from, "moved").await.unwrap().entry_valid.is_zero());
    m.rename(RenameArgs { parent: from, name: name("moved"), new_parent: ROOT, new_name: name("moved"), flags: 0 }).await.unwrap();
    assert_eq!(expiries(&m, "moved"), 1);
}

#[tokio::test]
async fn a_stale_kernel_size_never_turns_an_append_into_an_overwrite() {
    let rig = Rig::new().await;
    let (m, other) = (rig.mount().await, rig.mount().await);
    let f = m.file("log").await;
    m.put(f, 0, vec![1; 10]).await;
    assert!(m.is_append(f.0, 10) && !m.is_append(f.0, 9));
    other.find(ROOT, "log").await.unwrap();
    other.put((f.0, other.open_as(f.0, libc::O_RDWR).await), 10, vec![2; 10]).await;
    assert!(m.is_append(f.0, 10));
    m.put(f, 0, vec![3; 1]).await;
    assert!(m.is_append(f.0, 10), "the grant is back, and the kernel has not asked for the new size");
}
