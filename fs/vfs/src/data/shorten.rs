//! Ending a file where its written data was lost.
//!
//! If later data were published behind a lost range, the file would have its full length, and readers would get zeros without an error.
//! That later data is dropped in the critical section that records the loss, so one error covers both. Committed bytes always stay.

use crate::inode::State;
use holdfast_objstore_proto::meta::Extent;
use std::ops::Range;

impl State {
    /// Drops the unpublished data from the first `lost` byte beyond the committed size on. Returns that offset.
    pub(crate) fn shorten(&mut self, lost: impl IntoIterator<Item = Range<u64>>) -> Option<u64> {
        let committed = self.data.truncating.unwrap_or(self.data.committed_size);
        let end = lost.into_iter().filter(|range| range.end > committed).map(|range| range.start.max(committed)).min()?;
        let attr = self.attr.as_mut().or_else(|| self.session.shared_attr_mut())?;
        attr.size = attr.size.min(end);
        self.data.pages.truncate(end);
        self.data.unpublished.truncate(end);
        self.data.resized_to = self.data.resized_to.min(end);
        self.data.shortened = Some(self.data.shortened.map_or(end, |earlier| earlier.min(end)));
        Some(end)
    }

    /// Applies [`State::shorten`] to the extents of a Publish that was being prepared meanwhile.
    pub(crate) fn trim_to_shortened(&self, extents: &mut Vec<Extent>) {
        let Some(end) = self.data.shortened else { return };
        extents.retain(|extent| extent.offset < end);
        extents.iter_mut().for_each(|extent| extent.len = u64::from(extent.len).min(end - extent.offset) as u32);
    }
}

pub(crate) fn range_of(extent: &Extent) -> Range<u64> {
    extent.offset..extent.offset + u64::from(extent.len)
}
