//! Writes while too few OSDs are in service for any code: they wait as long as those of a mount do, and are answered 503 then.
//!
//! What always holds: a body that has not begun waits without memory of the budget. One that nobody wants any more gives up;
//! all do when the door closes.

use crate::door::Inner;
use crate::error;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_client::{Error, StripeWrite};
use holdfast_objstore_proto::{Code, StripeMeta};
use s3s::S3Result;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Between two looks whether OSDs came back.
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// Held by whoever waits for an answer; what is done for it in the background goes by it.
#[derive(Default)]
pub struct Wanted(Arc<()>);

impl Wanted {
    pub fn watch(&self) -> Weak<()> {
        Arc::downgrade(&self.0)
    }
}

impl Inner {
    /// Waits until a stripe of `code` can be written, as far as can be told without writing one.
    pub async fn until_writable(&self, code: Code) -> S3Result<()> {
        let deadline = Instant::now() + self.config.unavailable_wait;
        loop {
            let up = self.objects.osds().iter().filter(|(_, why)| why.is_none()).count();
            if code.narrowed(up).is_some() || self.objects.has_sole_survivor() {
                return Ok(());
            }
            if self.closing.load(Ordering::Acquire) || Instant::now() >= deadline {
                return Err(error::objects(Error::Unavailable { up, need: code.n().min(2) }));
            }
            failpoint::reached("s3.write_unavailable");
            sleep(LOOK_AGAIN).await;
        }
    }

    /// Writes a stripe whose data is in memory of the budget.
    pub async fn write(&self, write: StripeWrite, wanted: &Weak<()>) -> Result<Arc<StripeMeta>, Error> {
        let deadline = Instant::now() + self.config.unavailable_wait;
        loop {
            match self.objects.write(write.clone()).await {
                Err(Error::Unavailable { .. }) if Instant::now() < deadline && self.may_wait(wanted) => sleep(LOOK_AGAIN).await,
                done => return done,
            }
        }
    }

    fn may_wait(&self, wanted: &Weak<()>) -> bool {
        !self.closing.load(Ordering::Acquire) && wanted.strong_count() > 0
    }
}
