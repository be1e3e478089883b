//! The callers and buckets that keep one client busiest. Most requests never reach the leader, so each client counts its own.

use holdfast_objstore_base::load::{Load, busiest};
use holdfast_objstore_proto::meta::Name;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

const ROWS_MAX: usize = 10;
const NAME_BYTES_MAX: usize = 255;

/// On whose behalf a mount or a gateway works.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Consumer {
    User(u32),
    /// The label of an S3 key.
    Key(String),
    Anonymous,
    /// The kernel writes mapped pages back, and the mount does not know who opened their file.
    Writeback,
}

/// A client's totals for each caller in each bucket.
pub type Loads = BTreeMap<(Consumer, Name), Load>;

/// Amounts per second.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Busiest {
    pub callers: Vec<((Consumer, Name), Load)>,
    /// These include the callers that are not listed.
    pub buckets: Vec<(Name, Load)>,
}

impl Busiest {
    pub fn between(earlier: &Loads, now: &Loads, elapsed: Duration) -> Self {
        let rate = |key: &(Consumer, Name), total: &Load| total.rate_since(earlier.get(key).copied().unwrap_or_default(), elapsed);
        let rates = Vec::from_iter(now.iter().map(|(key, total)| (key.clone(), rate(key, total))));

        let mut buckets = BTreeMap::<Name, Load>::new();
        for ((_, bucket), rate) in &rates {
            buckets.entry(bucket.clone()).or_default().merge(*rate);
        }
        Self { callers: busiest(rates, ROWS_MAX), buckets: busiest(buckets, ROWS_MAX) }
    }

    /// What the leader keeps of a report. The names are copied, so that they do not pin the whole message.
    pub fn bounded(self) -> Self {
        let name = |name: Name| Name::copy_from_slice(&name[..name.len().min(NAME_BYTES_MAX)]);
        let consumer = |consumer: Consumer| match consumer {
            Consumer::Key(label) => Consumer::Key(label[..label.floor_char_boundary(NAME_BYTES_MAX)].into()),
            other => other,
        };

        let mut bounded = Self::default();
        bounded.callers.extend(self.callers.into_iter().take(ROWS_MAX).map(|((who, bucket), load)| ((consumer(who), name(bucket)), load)));
        bounded.buckets.extend(self.buckets.into_iter().take(ROWS_MAX).map(|(bucket, load)| (name(bucket), load)));
        bounded
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_has_ten_callers_and_its_bucket_counts_them_all() {
        let bucket = Name::from_static(b"lab");
        let reading = |read| Load { read, ..Load::default() };
        let now = Loads::from_iter((1..=20_u32).map(|uid| ((Consumer::User(uid), bucket.clone()), reading(uid.into()))));

        let report = Busiest::between(&Loads::new(), &now, Duration::from_secs(1));
        assert_eq!(report.callers.len(), ROWS_MAX);
        assert_eq!(report.callers[0], ((Consumer::User(20), bucket.clone()), reading(20)));
        assert_eq!(report.buckets, [(bucket, reading(210))]);
        assert_eq!(Busiest::between(&now, &now, Duration::from_secs(1)), Busiest::default());
    }

    #[test]
    fn the_leader_keeps_a_bounded_part_of_any_report() {
        let long = Name::from(vec![b'b'; 1000]);
        let caller = ((Consumer::Key("é".repeat(1000)), long.clone()), Load::REQUEST);
        let kept = Busiest { callers: vec![caller; 50], buckets: vec![(long, Load::REQUEST); 50] }.bounded();

        assert_eq!((kept.callers.len(), kept.buckets.len(), kept.buckets[0].0.len()), (ROWS_MAX, ROWS_MAX, NAME_BYTES_MAX));
        assert_eq!(kept.callers[0].0.0, Consumer::Key("é".repeat(127)));
    }
}
