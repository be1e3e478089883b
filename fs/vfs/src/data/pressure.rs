//! Chooses what to write when writers wait for memory.
//!
//! Writing a little of every stream would give small stripes. Streams therefore keep their data while enough is on its way to the
//! devices, and otherwise the fullest goes first. Each flight that ends while a writer waits repeats this choice.

use crate::data::Writer;
use holdfast_objstore_proto::meta::CHUNK_BYTES;
use std::cmp::Reverse;

/// The devices stay busy with one part of this many of the dirty budget in flight. The rest lets twelve streams fill stripes of 4+2.
const DEPARTING_PARTS: u64 = 5;

impl Writer {
    /// Costs what has become dirty since the last call, and the streams. `everything`: space is short, so nothing may stay.
    fn press_own(&self, everything: bool) {
        let (s, budget, mut streams) = (self.tables.current_session(), &self.tables.budget, Vec::new());

        let dirty = std::mem::take(&mut *self.pressable.lock());
        for inode in dirty {
            let mut st = inode.state.lock();
            if budget.waiters.get() > 0 {
                st.release_kept_bytes(&s);
            }

            let pages = &st.data.pages;
            if !everything && st.may_share_stripe() && st.is_data_queued() {
                // Its batch writes it together with other files.
                s.queue.hurry(st.namespace.queued());
                st.data.pressable = false;
            } else if !everything && pages.stripe_bytes > 0 && (st.writers > 0 || pages.bytes() >= CHUNK_BYTES) && !pages.is_empty() {
                streams.push((pages.bytes(), inode.clone()));
            } else {
                st.data.pressable = false;
                let runs = st.data.pages.take_all();
                let departed = st.depart_runs(&inode, runs);
                drop(st);
                self.launch(&s, departed);
            }
        }

        let writers = self.writers.members();
        let departing = || writers.iter().map(|writer| writer.pacing.backlog.in_flight_bytes()).sum::<u64>();
        streams.sort_by_key(|(bytes, _)| Reverse(*bytes));
        for (rank, (_, inode)) in (0..).zip(streams) {
            let mut st = inode.state.lock();
            let has_place = rank * CHUNK_BYTES < budget.bytes_max();
            let stays = has_place && departing() >= budget.bytes_max() / DEPARTING_PARTS;

            let runs = if stays { Vec::new() } else { st.data.pages.take_ripe() };
            let departed = st.depart_runs(&inode, runs);
            st.data.pressable = false;
            if !st.data.pages.is_empty() {
                self.pressable(&inode, &mut st);
            }
            drop(st);
            self.launch(&s, departed);
        }
    }

    /// Call it when dirty data has been written.
    pub(crate) fn press_for_waiters(&self) {
        if self.tables.budget.waiters.get() > 0 {
            self.press(false);
        }
    }

    /// Starts writing the dirty data of all mounts, because their budget is tight.
    pub(crate) fn press(&self, everything: bool) {
        self.writers.members().iter().for_each(|writer| writer.press_own(everything));
    }

    /// Writes the buffered data of all mounts to the devices.
    pub async fn write_back_buffered(&self) {
        for writer in self.writers.members() {
            writer.write_back_own().await;
        }
    }
}
