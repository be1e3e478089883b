//! A download returns one version of a file, however often its data moves.

use super::*;
use holdfast_objstore_client::space::Claim;
use holdfast_objstore_client::{Objects, StripeWrite};
use holdfast_objstore_proto::meta::{Relocate, Run};

/// Moves a file of one extent to a new stripe and deletes the old stripe, as compaction does.
async fn relocate(rig: &Rig, ino: InodeId, size: u64) {
    let old = rig.session.meta.extents(ino, 0..1).await.unwrap().remove(0).stripe;
    let (id, (session, epoch)) = (rig.session.ids.stripe().await.unwrap(), rig.session.meta.session());
    let copy = StripeWrite { id, code: old.code, data: pieces(size), session, epoch, hint: Default::default(), claim: Claim::New };
    let stripe = rig.fake.flush(vec![rig.fake.write(copy).await.unwrap()]).await.unwrap().remove(0);
    let runs = vec![Run { ino, offset: 0, len: size as u32, from: old.id, from_at: 0, at: 0 }];
    let command = Command::Relocate(Relocate { bucket: rig.bucket.id, stripe, runs });
    assert_eq!(rig.service.commit_as(session, command).await, Ok(Reply::Packed { moved: 1 }));
    rig.fake.delete(vec![old]).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_download_survives_data_that_keeps_moving() {
    const SIZE: u64 = 4 * MIB;
    let rig = Rig::new(16 * MIB).await;
    let ino = rig.put("key", pieces(SIZE)).await;
    // With eight transfers a step has 256 KiB.
    let _others: Vec<_> = (0..7).map(|_| rig.door.transfers.begin()).collect();

    // The data moves after the map was read and before the stripe is.
    let hold = rig.fake.hold(Point::Read);
    let mut body = rig.download(ino, SIZE).await.unwrap();
    rig.fake.parked(Point::Read, 1).await;
    relocate(&rig, ino, SIZE).await;
    drop(hold);

    // It also moves between any two pieces.
    let (mut content, mut moves) = (Vec::new(), 0);
    while let Some(piece) = body.next().await {
        content.extend_from_slice(&piece.unwrap());
        relocate(&rig, ino, SIZE).await;
        moves += 1;
    }
    assert!(content == pieces(SIZE).concat());
    assert_eq!(moves, 16);
}
