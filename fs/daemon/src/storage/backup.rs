//! Reads a backup file completely, and tells what a restore of it would bring back.

mod source;

pub use source::Source;

use anyhow::Context;
use holdfast_meta_core::hold::{BackupHold, hold_in_row};
use holdfast_meta_core::rights::Rights;
use holdfast_meta_server::image::Head;
use holdfast_objstore_proto::access::AccessKey;
use holdfast_objstore_proto::cluster::{ClusterMap, TokenKind};
use holdfast_objstore_s3::granted;

pub struct Backup {
    pub head: Head,
    pub rows: u64,
    /// The backup's own hold, which was not sealed yet when it was captured.
    pub hold: Option<BackupHold>,
    rights: Rights,
}

/// Returns the head and the number of rows.
fn scan(file: &Source, mut visit: impl FnMut(&[u8], &[u8])) -> anyhow::Result<(Head, u64)> {
    let unusable = || format!("{} cannot be used", file.name());
    let mut reader = file.open().with_context(unusable)?;
    while reader.block(|row, value| value.iter().for_each(|value| visit(row, value))).with_context(unusable)? {}
    Ok((reader.head().clone(), reader.rows()))
}

fn describe_key(key: &AccessKey) -> String {
    let access = match &key.permissions.buckets {
        _ if key.permissions.read_only => "read-only",
        Some(names) if names.is_empty() => "policy",
        _ => "read-write",
    };
    let buckets = match &key.permissions.buckets {
        None => "all buckets".into(),
        Some(names) if names.is_empty() => "only through policies".into(),
        Some(names) => Vec::from_iter(names.iter().map(String::as_str)).join(", "),
    };
    format!("S3 key {}: {access}, {buckets}", format!("{} {}", key.id, key.name).trim_end())
}

impl Backup {
    /// Verifies every checksum. Blocks.
    pub fn read(file: &Source) -> anyhow::Result<Backup> {
        let (mut rights, mut hold) = (Rights::default(), None);
        let (head, rows) = scan(file, |row, value| {
            rights.visit(row, value, granted::is_shared);
            hold = hold_in_row(row, value).filter(|hold| hold.end.is_none()).or(hold);
        })?;
        if rights.needs_second_pass() {
            scan(file, |row, value| rights.count_shared(row, value))?;
        }
        Ok(Backup { head, rows, hold, rights })
    }

    /// A line for each right that is in force after a restore. The current metadata may be unreadable, so unchanged rights are listed too.
    /// `known` is the map of the restoring node. If it is newer than the backup, its revocations stay in force.
    pub fn rights(&self, known: Option<&ClusterMap>, now_ns: u64) -> Vec<String> {
        let works = |key: &&AccessKey| self.rights.validities.get(&key.id).is_none_or(|validity| validity.refusal(now_ns).is_none());
        let mut lines: Vec<String> = self.rights.keys.iter().filter(works).map(describe_key).collect();
        let map = [known, self.rights.map.as_ref()].into_iter().flatten().max_by_key(|map| map.version);
        for (id, token) in map.iter().flat_map(|map| &map.tokens) {
            if self.rights.tokens.contains(id) && token.expires_ns.is_none_or(|end| end > now_ns) {
                let scope = match &token.kind {
                    TokenKind::Node => "joins nodes".into(),
                    TokenKind::Client => "mounts all buckets".into(),
                    TokenKind::Scoped { scope, .. } => format!("mounts {scope}"),
                    TokenKind::RootSquash { scope, .. } => format!("mounts {scope} with root squash"),
                    TokenKind::MountsOnly(rights) => format!("obtains mounts of {rights}"),
                    TokenKind::Replica(buckets) => format!("replicates {}", buckets.join(",")),
                    TokenKind::Admin(rights) => format!("administers {rights}"),
                };
                lines.push(format!("token {}: {scope}", format!("{} {}", id.0, token.name).trim_end()));
            }
        }
        for bucket in self.rights.buckets.values() {
            let name = String::from_utf8_lossy(&bucket.name);
            let mut phrases = granted::of_bucket(&name, &bucket.attributes, bucket.shared_objects);
            phrases.extend(bucket.has_lifecycle_rules.then(|| "lifecycle rules, which can delete objects once you confirm".into()));
            lines.extend(phrases.iter().map(|phrase| format!("bucket {name}: {phrase}")));
        }
        lines
    }
}
