//! The expiry of idle uploads.

use super::{MIB, Rig};
use crate::expiry::{Idle, sweep};
use holdfast_objstore_proto::meta::{Command, TimeNs};
use std::time::Duration;

#[tokio::test(start_paused = true)]
async fn an_upload_that_only_a_wrong_clock_shows_as_idle_stays() {
    const WEEK: Duration = Duration::from_secs(7 * 24 * 3600);
    let rig = Rig::new(64 * MIB).await;
    let bucket = rig.bucket.id;
    rig.door.commit(&rig.session, Command::CreateUpload { bucket, key: "paused".into(), info: Default::default() }).await.unwrap();

    for (doubt, remaining) in [(WEEK, 1), (Duration::ZERO, 0)] {
        let mut idle = Idle::new(WEEK, doubt);
        for _ in 0..2 {
            sweep(&rig.door, &mut idle, TimeNs::MAX).await.unwrap();
            idle.end_sweep();
        }
        assert_eq!(rig.session.meta.uploads(bucket, Default::default(), None, 10).await.unwrap().len(), remaining);
    }
}
