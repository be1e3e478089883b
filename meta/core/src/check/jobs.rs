//! Checks the jobs of buckets against the hidden buckets, the snapshots and the rows that belong to a job.

use super::Report;
use crate::commands::bucket;
use crate::commands::bucket::clone::Link;
use crate::commands::bucket::deletion::Stage;
use crate::commands::bucket::job::{Frame, Job, Task};
use crate::state::keys;
use crate::state::record::BucketRecord;
use crate::tracking::snapshot;
use holdfast_objstore_proto::BucketId;
use std::collections::{BTreeMap, BTreeSet};

fn bucket_of(key: &[u8]) -> BucketId {
    BucketId(key.first_chunk().map_or(0, |id| u32::from_be_bytes(*id)))
}

pub(super) fn check(r: &mut Report) {
    let jobs: BTreeMap<BucketId, Job> = r.all::<Job>(keys::BUCKET_JOB).into_iter().map(|(key, job)| (bucket_of(&key), job)).collect();
    let buckets = r.all::<BucketRecord>(keys::BUCKET);
    let is_hidden: BTreeMap<BucketId, bool> = buckets.iter().map(|(key, record)| (bucket_of(key), bucket::has_job(&record.name))).collect();
    for (id, job) in &jobs {
        let wanted = if matches!(job.task, Task::Delete(Stage::Rows { .. })) { None } else { Some(&true) };
        r.expect(job.bucket == *id && is_hidden.get(id) == wanted, || format!("the job of {id} disagrees with its bucket"));
        let has_source =
            job.source().is_none_or(|source| snapshot::by_tag(r.kv, source.tag()).is_ok_and(|row| row.as_ref() == Some(source)));
        r.expect(has_source, || format!("the snapshot that {id} is cloned from does not exist"));
    }
    for (id, _) in is_hidden.iter().filter(|(id, is_hidden)| **is_hidden && !jobs.contains_key(id)) {
        r.say(format!("{id} is hidden and has no job"));
    }
    let (mut walked, mut clones) = (BTreeSet::new(), BTreeSet::new());
    r.each(keys::JOB_FRAME, |_, key, _: Frame| _ = walked.insert(bucket_of(key)));
    r.each(keys::CLONE_LINK, |_, key, _: Link| _ = walked.insert(bucket_of(key)));
    r.expect(walked.iter().all(|id| jobs.contains_key(id)), || "a job that has ended still has rows".into());
    r.each_raw(keys::SHARED_STRIPE, |_, key, _| _ = clones.insert(bucket_of(key)));
    r.expect(clones.iter().all(|id| jobs.contains_key(id) || is_hidden.contains_key(id)), || "a deleted clone still lists stripes".into());
}
