//! The stripes that were published since the leader's census last asked. Nothing is collected on a replica that nobody asks.

use holdfast_objstore_proto::StripeMeta;
use parking_lot::Mutex;
use std::sync::Arc;

const STRIPES_MAX: usize = 1 << 14;

#[derive(Default)]
pub(crate) struct Published(Mutex<Option<Vec<Arc<StripeMeta>>>>);

impl Published {
    pub fn add(&self, stripes: &mut Vec<Arc<StripeMeta>>) {
        if stripes.is_empty() {
            return;
        }
        let mut collected = self.0.lock();
        collected.take_if(|list| list.len() + stripes.len() > STRIPES_MAX);
        if let Some(list) = &mut *collected {
            list.append(stripes);
        }
    }

    /// `None` at the first call, and when there were too many.
    pub fn take(&self) -> Option<Vec<Arc<StripeMeta>>> {
        self.0.lock().replace(Vec::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_complete_or_absent() {
        let published = Published::default();
        let taken = [1, STRIPES_MAX, 0, STRIPES_MAX + 1, 2].map(|count| {
            let stripe = Arc::new(StripeMeta::bare(Default::default(), 1));
            published.add(&mut vec![stripe; count]);
            published.take().map(|list| list.len())
        });
        assert_eq!(taken, [None, Some(STRIPES_MAX), Some(0), None, Some(2)]);
    }
}
