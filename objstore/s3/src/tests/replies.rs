//! Bodies on their way out: the budget, slow clients, files that change while they are read.

use super::*;

#[tokio::test(start_paused = true)]
async fn a_file_cut_short_while_it_is_sent_ends_with_an_error() {
    let _reached = holdfast_objstore_base::failpoint::must_reach(&["s3.body_failed"]);
    let rig = Rig::new(64 * MIB).await;
    let ino = rig.put("key", pieces(16 * MIB)).await;
    let mut body = rig.download(ino, 16 * MIB).await.unwrap();
    let first = body.next().await.unwrap().unwrap().to_vec();
    assert!(!first.is_empty() && first[0] == 1);

    let attr = rig.session.meta.getattr(ino).await.unwrap().0;
    let cut = Command::Truncate { ino, number: attr.number + 1, size: MIB, mtime: attr.mtime };
    rig.other().await.submit(cut).await.unwrap();
    let rest = timeout(SOON, collect(body)).await.unwrap();
    assert!(rest.is_err(), "zeroes that were never in the file: {}", rest.unwrap().len());

    // A hole that the file has is zeroes.
    let attr = rig.session.meta.getattr(ino).await.unwrap().0;
    let grown = Command::Truncate { ino, number: attr.number + 1, size: 3 * MIB, mtime: attr.mtime };
    rig.other().await.submit(grown).await.unwrap();
    let content = rig.content(ino, 3 * MIB).await.unwrap();
    assert!(content[..MIB as usize].iter().all(|b| *b != 0) && content[MIB as usize..].iter().all(|b| *b == 0));
}

#[tokio::test(start_paused = true)]
async fn small_replies_are_charged_until_they_are_gone() {
    let rig = Rig::new(4 * MIB).await;
    let ino = rig.put("key", pieces(200 << 10)).await;
    let body = rig.download(ino, 200 << 10).await.unwrap();
    assert_eq!(rig.door.budget.bytes_used(), 200 << 10);
    assert_eq!(collect(body).await.unwrap().len(), 200 << 10);
    assert_eq!(rig.door.budget.bytes_used(), 0);
}

#[tokio::test(start_paused = true)]
async fn idle_downloads_delay_nobody_and_free_their_memory_when_they_end() {
    let _reached = holdfast_objstore_base::failpoint::must_reach(&["s3.client_gone"]);
    let rig = Rig::new(4 * MIB).await;
    let ino = rig.put("key", pieces(16 * MIB)).await;
    let mut idle = Vec::new();
    for _ in 0..1000 {
        idle.push(rig.download(ino, 16 * MIB).await.unwrap());
        tokio::task::yield_now().await;
    }
    // The clock is paused, so it advances only if something waits.
    let begun = Instant::now();
    let other = rig.put("other", pieces(5 * MIB)).await;
    assert!(rig.content(other, 5 * MIB).await.unwrap() == pieces(5 * MIB).concat());
    assert_eq!(begun.elapsed(), Duration::ZERO);
    assert!(collect(idle.pop().unwrap()).await.unwrap() == pieces(16 * MIB).concat());
    drop(idle);
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(rig.door.budget.bytes_used(), 0);
}
