//! The objects that the collector could not examine or delete although the store works. Each has its own back-off.
//!
//! The list is only in memory. After a restart, or if the list overflows, a listing of the prefix finds these objects again.

use holdfast_objstore_client::external::ObjectId;
use std::collections::{BTreeSet, HashMap};
use std::time::Duration;
use tokio::time::Instant;

const OBJECTS_MAX: usize = 1 << 16;
const RETRIES_AT_ONCE: usize = 64;
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(3600);

#[derive(Default)]
pub(crate) struct Postponed {
    /// The time of each object's next attempt, and the pause before it.
    objects: HashMap<ObjectId, (Instant, Duration)>,
    schedule: BTreeSet<(Instant, ObjectId)>,
    overflowed: bool,
    last_cause: String,
}

impl Postponed {
    pub fn add(&mut self, object: ObjectId, cause: String, now: Instant) {
        if self.objects.is_empty() {
            tracing::warn!("{cause}; the object is kept, and garbage collection will try it again");
        }
        self.last_cause = cause;
        let pause = self.remove(object).map_or(PAUSE_MIN, |pause| PAUSE_MAX.min(2 * pause));
        if self.objects.len() == OBJECTS_MAX {
            self.overflowed = true;
            return;
        }
        self.objects.insert(object, (now + pause, pause));
        self.schedule.insert((now + pause, object));
    }

    /// Returns the object's last pause.
    pub fn remove(&mut self, object: ObjectId) -> Option<Duration> {
        let (due, pause) = self.objects.remove(&object)?;
        self.schedule.remove(&(due, object));
        Some(pause)
    }

    pub fn due(&self, now: Instant) -> BTreeSet<ObjectId> {
        self.schedule.iter().take_while(|(due, _)| *due <= now).take(RETRIES_AT_ONCE).map(|(_, object)| *object).collect()
    }

    /// True once after an overflow, when there is room again for the objects that were left out.
    pub fn needs_listing(&mut self) -> bool {
        self.objects.len() < OBJECTS_MAX / 2 && std::mem::take(&mut self.overflowed)
    }

    pub fn warning(&self) -> Option<String> {
        let count = self.objects.len();
        (count > 0).then(|| format!("garbage collection cannot remove {count} of the store's objects yet: {}", self.last_cause))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_proto::StripeId;

    fn object(tag: u32) -> ObjectId {
        ObjectId { first: StripeId::default(), tag, shared: false }
    }

    #[test]
    fn a_refused_object_is_tried_less_and_less_often() {
        let (mut postponed, start) = (Postponed::default(), Instant::now());
        postponed.add(object(0), "denied".into(), start);
        let mut attempts = Vec::new();
        for second in 0..10_000 {
            let now = start + Duration::from_secs(second);
            for object in postponed.due(now) {
                attempts.push(second);
                postponed.add(object, "denied".into(), now);
            }
        }
        assert_eq!(attempts, [2, 6, 14, 30, 62, 126, 254, 510, 1022, 2046, 4094, 7694]);
        postponed.remove(object(0));
        assert!(postponed.warning().is_none() && postponed.due(start + 10 * PAUSE_MAX).is_empty());
    }

    #[test]
    fn an_overflow_leads_to_one_listing_when_there_is_room() {
        let mut postponed = Postponed::default();
        (0..=OBJECTS_MAX as u32).for_each(|tag| postponed.add(object(tag), String::new(), Instant::now()));
        assert!(!postponed.needs_listing());
        assert_eq!((0..=OBJECTS_MAX as u32).filter_map(|tag| postponed.remove(object(tag))).count(), OBJECTS_MAX);
        assert_eq!([postponed.needs_listing(), postponed.needs_listing()], [true, false]);
    }
}
