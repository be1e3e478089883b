//! Divides free space among remote mounts, as a limit on the writes that each may buffer.
//!
//! Credits are device bytes. Together they take at most half of the free user bytes, which are never more than the free device bytes.
//! A lowered credit stays reserved until the mount reports that it keeps to it.

use crate::service::{PackStore, Room};
use holdfast_meta_client::SpaceCredit;
use holdfast_objstore_proto::{Code, SessionId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

const CREDIT_BYTES_MAX: u64 = 16 << 30;
/// No credit is given from the last 1/32 of the space, within these bounds.
const FLOOR_BYTES: (u64, u64) = (8 << 20, 1 << 30);

#[derive(Default)]
pub(crate) struct Credits {
    /// The codes of all buckets.
    pub codes: BTreeSet<Code>,
    store: Option<Weak<dyn PackStore>>,
    /// `None` while the leader does not know the free space. Mounts then keep the credit that they have.
    pool_bytes: Option<u64>,
    reserved: BTreeMap<SessionId, u64>,
    reserved_bytes: u64,
}

impl Credits {
    pub fn attach(&mut self, store: &Arc<dyn PackStore>) {
        self.store = Some(Arc::downgrade(store));
    }

    pub fn store(&self) -> Option<Arc<dyn PackStore>> {
        self.store.as_ref()?.upgrade()
    }

    /// Takes the space of each code. The smallest counts, because a writer compares all credits with the space of its own code.
    pub fn set_rooms(&mut self, rooms: &[Room]) {
        let floor = |room: &Room| (room.total / 32).clamp(FLOOR_BYTES.0, FLOOR_BYTES.1).max(room.doubtful + FLOOR_BYTES.0);
        let pool = |room: &Room| room.free.saturating_sub(floor(room)) / 2;
        self.pool_bytes = rooms.iter().filter(|room| room.total > 0).map(pool).min();
    }

    pub fn renew(&mut self, mount: SessionId, in_use: u64) -> SpaceCredit {
        self.release(mount);
        let (in_use, others_bytes, mounts) = (in_use.min(CREDIT_BYTES_MAX), self.reserved_bytes, self.reserved.len() as u64 + 1);
        // One share is left over, so that a new mount can buffer from its first write.
        let share = |pool: u64| (pool / (mounts + 1)).min(pool.saturating_sub(others_bytes)).min(CREDIT_BYTES_MAX);
        let own_bytes = self.pool_bytes.map_or(in_use, share);
        self.reserved.insert(mount, own_bytes.max(in_use));
        self.reserved_bytes += own_bytes.max(in_use);
        SpaceCredit { own_bytes, others_bytes }
    }

    pub fn for_gateway(&self) -> SpaceCredit {
        SpaceCredit { own_bytes: 0, others_bytes: self.reserved_bytes }
    }

    pub fn release(&mut self, session: SessionId) {
        self.reserved_bytes -= self.reserved.remove(&session).unwrap_or(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_code_with_the_least_space_sets_the_credits() {
        let mut credits = Credits::default();
        let room = |free: u64| Room { total: 256 << 20, free, own: 0, doubtful: 0 };
        credits.set_rooms(&[room(200 << 20), room(48 << 20), Room::default()]);
        assert_eq!(credits.renew(SessionId(0), 0).own_bytes, 10 << 20);
    }

    #[test]
    fn space_that_may_not_exist_gives_no_credit() {
        let mut credits = Credits::default();
        credits.set_rooms(&[Room { total: 256 << 20, free: 24 << 20, own: 0, doubtful: 16 << 20 }]);
        assert_eq!(credits.renew(SessionId(0), 0).own_bytes, 0);
    }

    #[test]
    fn credits_even_out_without_ever_exceeding_the_free_space() {
        let (mut credits, mut own) = (Credits::default(), [0; 5]);
        credits.set_rooms(&[Room { total: 256 << 20, free: 128 << 20, own: 0, doubtful: 0 }]);
        for turn in 0..20 {
            own[turn % 5] = credits.renew(SessionId(turn as u64 % 5), own[turn % 5]).own_bytes;
            assert!(own.iter().sum::<u64>() <= 60 << 20);
        }
        assert_eq!(own, [10 << 20; 5]);
        credits.set_rooms(&[Room { total: 256 << 20, free: 8 << 20, own: 0, doubtful: 0 }]);
        assert_eq!(credits.renew(SessionId(0), own[0]).own_bytes, 0);
        assert_eq!(credits.for_gateway().others_bytes, 50 << 20, "the mount may not have received its new credit");
        credits.renew(SessionId(0), 0);
        assert_eq!(credits.for_gateway().others_bytes, 40 << 20);
    }
}
