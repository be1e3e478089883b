//! Everything that `status` reports as wrong, with its code, its severity and its wording.
//!
//! Programs may compare the released sentences, so those follow `or` and stay in `reasons`, `warnings` and `notes`.

use crate::about::{About, Named};
use crate::policy::Health;
use crate::remedy::NextStep;
use crate::wording::for_terminal;
use holdfast_objstore_proto::{Code, OsdId};
use serde::{Deserialize, Serialize};

/// The first three are reasons for the health of that name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    Ok,
    Degraded,
    Failed,
    Warning,
    Note,
}

macro_rules! conditions {
    ($($severity:ident $name:ident($($field:ident: $type:ty),*) $text:literal $(or $released:literal)?;)*) => {
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum Condition {
            $($name($($type),*)),*
        }

        impl Condition {
            /// The code and the severity, the sentence for people, and the released one if that differs.
            pub(crate) fn describe(&self) -> (&'static str, Severity, Vec<String>) {
                match self {
                    $(Self::$name($($field),*) => (stringify!($name), Severity::$severity, vec![format!($text) $(, format!($released))?])),*
                }
            }
        }
    };
}

conditions! {
    Degraded NodeDown(node: Named) "{node} is down";
    Degraded OsdUnreachable(osd: OsdId, host: String) "{osd} on {host} does not answer the leader";
    Degraded OsdUnreported(osd: OsdId, host: String) "{osd} on {host} has not reported to the leader yet"
        or "{osd} on {host}: its node has not reported it";
    Degraded OsdOutOfService(osd: OsdId, host: String, why: String, step: NextStep) "{osd} on {host}: {why}; next step: {step}"
        or "{osd} on {host}: {why}";
    Degraded OsdLost(osd: OsdId, why: String, step: NextStep) "{osd} is lost: {why}; next step: {step}" or "{osd} is lost: {why}";
    Degraded UnusedOsdLost(osd: OsdId, why: String, step: NextStep) "{osd} is lost, and no stored data needs it: {why}; next step: {step}"
        or "{osd} is lost, and nothing that is stored needs it: {why}";
    Degraded OsdOffline(osd: OsdId) "{osd} is offline; next step: `holdfast disk online {osd}`, or replace it";
    Degraded OsdLocked(osd: OsdId) "{osd} is encrypted and locked; next step: restart its node with the right --disk-key-file";
    Degraded OsdRebuilding(osd: OsdId, why: String) "{osd} is rebuilding: {why}" or "{osd} is not whole yet: {why}";
    Degraded OsdDamaged(osd: OsdId, why: String) "{osd} is damaged: {why}";
    Degraded OsdsHang(osds: String, seconds: u64, code: Code)
        "no answer from {osds} for {seconds} s, and the code {code} cannot do without them: requests that need them are blocked"
        or "no answer from {osds} for {seconds} s, and the code {code} cannot do without: what needs them waits";

    Failed DefaultCodeExceeded(code: Code) "more OSDs are lost than the cluster's code {code} tolerates";
    Failed BucketCodeExceeded(bucket: String, code: Code, lost: usize)
        "the bucket {bucket} has the code {code} and cannot tolerate the loss of {lost} OSDs"
        or "the bucket {bucket} has the code {code} and cannot make up for {lost} OSDs";
    Failed StripesUnreadable(count: u64) "{count} stripes have too few available shards to be read"
        or "{count} stripes have lost more than their code can replace";
    Degraded TooFewOsds(code: Code, needed: usize, writable: usize) "the code {code} needs {needed} OSDs, and {writable} accept writes";
    Degraded SingleCopy(osd: OsdId) "writes continue with one copy: {osd} alone has the data, and all of it is lost if that disk fails too";
    Degraded WritesRefused(osd: OsdId, step: String) "writes wait and then fail, because only {osd} is in service; next step: {step}";
    Degraded RedundancyUnchecked() "the redundancy of the stored data is being checked";
    Degraded StripesIncomplete(count: usize) "{count} stripes wait for a missing shard";
    Degraded StripesDegraded(count: u64) "{count} stripes lack a shard";
    Degraded StripesInRepair(count: usize) "{count} stripes are being repaired";
    Degraded StripesWithoutTarget(count: usize) "{count} stripes wait for an OSD that can take their shards"
        or "{count} stripes lack shards that no OSD can take now: each has one of the stripe, no room, or does not serve";
    Degraded Reencoding(buckets: usize, state: String) "{buckets} buckets may still have data in a former code; re-encoding {state}";

    Failed NoLeader(detail: String) "no leader answers{detail}";
    Failed MetadataFailed(why: String) "metadata: {why}";
    Degraded ReplicaStopped(node: Named, why: String, _dir: Option<String>) "the metadata of {node} has stopped: {why}";
    Degraded VotersMissing(now: usize, goal: usize, waiting: String)
        "the metadata has {now} of {goal} voters; {waiting} cannot vote yet";
    Degraded LogCopyBehind(text: String, _dir: String) "{text}";
    Degraded MetadataUnderprotected(copies: usize, step: &'static str)
        "the metadata survives fewer lost disks than the data, until it has {copies} copies; {step}";
    Degraded MetadataDirectoryMissing(dir: String)
        "{dir} is a metadata directory and is missing: bring it back, or restart with another --meta directory in its place"
        or "{dir} is not there, and is to keep the metadata: bring it back, or start anew with --meta and another folder in its place";
    Degraded MetadataImageOld(why: String)
        "the metadata snapshot on the OSDs is too old for a rebuild{why}: losing the device with the database would now require a backup"
        or "the metadata's snapshot in the pool is too old to go on from{why}: were the device with its state lost now, a backup would be needed";
    Degraded MetadataDeviceHangs(dir: String, seconds: u64)
        "{dir}, which holds the metadata database, has not answered for {seconds} s: changes will block until it does"
        or "{dir}, which keeps the metadata's state, has not answered for {seconds} s: sooner or later every change waits for it";
    Ok RecoveryUnconfirmed() "the metadata was recovered: unreferenced data is kept until `holdfast meta confirm`";
    Ok MetadataUnconfirmed()
        "the metadata may be stale (restored from a backup or an older log): unreferenced data is kept until `holdfast meta confirm`"
        or "the metadata is from before (a backup, or a log that may not be the newest): nothing is deleted that it does not know until `holdfast admin meta confirm`";
    Degraded BackendUnavailable(text: String) "{text}";
    Degraded WritesAwaitSpace(session: String)
        "accepted writes wait for space in {session}; next step: keep that mount running, and free space or add disks";
    Degraded MountMissesOsds(session: String, osds: String)
        "writes wait in {session}, which does not reach {osds}; next step: keep that mount running, and check its network to those OSDs";
    Degraded MountStopped(text: String) "{text}";
    Failed BackendOverdue(text: String) "{text}";
    Degraded WorkerPanicked(name: String, why: String)
        "the worker `{name}` has ended after an internal error ({why}); next step: restart this process, and report the error with its log";

    Warning Full(mib: u64) "full: {mib} MiB are free for data, writes are refused; deletes and reads still work"
        or "full: {mib} MiB are free for data, writes are refused; deletes and reads go on";
    Warning NearlyFull(mib: u64) "nearly full: {mib} MiB are free for data; delete data or add OSDs (new data needs free space on K+M OSDs)"
        or "nearly full: {mib} MiB are free for data; delete something, or add OSDs (what is stored stays where it is: new data needs as many with room as its code is wide)";
    Warning CodeFull(code: Code) "full: buckets with the code {code} refuse writes; reads and deletes continue";
    Warning CodeNarrowed(code: Code, to: Code, mib: u64)
        "nearly full: buckets with the code {code} are written in the narrower code {to}, which has {mib} MiB free; delete data or add OSDs";
    Warning OsdsFull(places: String) "no free space on {places}";
    Warning OsdsNearlyFull(places: String) "less than a tenth is free on {places}";
    Warning MetadataFull() "the filesystem of the metadata is full: new files are refused until it has free space"
        or "the filesystem of the metadata is full: new files are refused until it has room";
    Warning ReplicasFull(hosts: String) "no free space for the metadata on {hosts}";
    Warning SpaceHeld(who: &'static str, mib: u64, how: &'static str) "{who} hold {mib} MiB, which {how} can free";
    Warning HeldInFormerCode(hold: u64)
        "backup hold {hold} keeps data in a former code until it ends; take a new backup, then run `holdfast meta release {hold}`";
    Warning CorruptShards(osd: Named, count: u64)
        "{osd} had {count} corrupt or unreadable shards since startup; replace the device if this continues"
        or "{osd} had {count} shards that were corrupt or could not be read since the start; replace the device if it goes on";
    Warning SlowDisk(osd: Named, times: u32) "{osd} is {times} times slower than the other disks, and new data avoids it; replace the disk if this continues";
    Warning DefectiveDisk(osd: Named) "{osd} has many read errors, so its shards move to other disks where possible; replace the disk";
    Warning MissingShards(osd: Named, count: u64)
        "{osd} was missing {count} shards that it had stored: it is a stale copy, or its device loses flushed writes"
        or "{osd} did not have {count} shards that it had stored: a copy of a former time was put there, or the device loses what it was told to keep";
    Warning IdentityRestored(osd: Named, times: usize)
        "{osd} lost its identity records, which were restored ({times} times); check whether another program writes there, or replace the device"
        or "{osd} had lost what says which OSD it is, and has it again ({times} times); find out who writes there, or replace the device";
    Warning StaleDatabase(dir: String, used: String)
        "{dir} holds stale metadata that is not used (its state.redb may be deleted): the metadata is in {used} now"
        or "{dir} holds the metadata of a former time, which is stale and not used (its state.redb may be deleted): the metadata is in {used} now";
    Warning MetadataNotice(text: String) "{text}";
    Warning WeakCode(subject: String, why: String, remedy: String) "{subject}: {why}{remedy}" or "{subject}: {why}";
    Warning CodeLosesZone(code: Code, better: Code)
        "buckets with the code {code} do not survive the loss of a zone; `holdfast bucket set BUCKET --code {better}` re-encodes their data";
    Warning HostsWithoutZone(hosts: String) "the loss of a zone may not be survived, because these hosts have no --zone: {hosts}";
    Warning StripesOutsideClass(count: u64)
        "{count} stripes have shards outside their bucket's device class; they move when enough OSDs of that class are up and have free space";
    Warning NoMetadataBackup()
        "no current backup of the metadata is known, and no file can be read without the metadata; start with --meta-backup-dir DIR";
    Warning SingleMetadataCopy(remedy: &'static str)
        "the data survives the loss of a disk, but the metadata has one copy; {remedy}; until then, start with --meta-backup-dir DIR";
    Warning ClassNotMet(subject: String, why: String) "{subject}: {why}; see `holdfast disk list`";
    Warning StoredInMemory(what: String, path: String, remedy: &'static str)
        "{what} in {path} is stored in memory, and is lost at the next boot; {remedy}";
    Warning FilesystemAbsent(text: String) "{text}";
    Warning AdminTokenExpiring(id: u64, time: String)
        "the admin token {id} expires at {time}; replace it with `holdfast token create --admin` on a node, then revoke it";
    Warning ClockSkew(ahead: String, seconds: i64, behind: String)
        "clock skew: the clock of {ahead} is {seconds} s ahead of the clock of {behind}; synchronise the clocks";
    Warning ScheduleOverdue(text: String) "{text}";
    Warning VersionsNeverExpire(bucket: String) "the old versions in {bucket} never expire; `holdfast bucket set {bucket} --keep-versions 30d` limits them";
    Warning VersionRuleReplaced(bucket: String, days: u32)
        "an S3 lifecycle call has replaced the rule that kept the versions in {bucket} for {days} days; `holdfast bucket set {bucket} --keep-versions {days}d` sets it again";
    Warning VersionsFillQuota(bucket: String, percent: u64)
        "the quota of {bucket} is nearly full, and old versions take {percent} % of it, so deleting files frees nothing; `holdfast quota set {bucket} --live-only` leaves them out";
    Warning VersionsFillMetadata(bucket: String)
        "deleted files in {bucket} stay as versions, which need metadata too; remove files with `rm`, and then run `holdfast versions purge` on their path";
    Warning ReplicaFailing(bucket: String) "the replica {bucket} has stopped; `holdfast replica status {bucket}` says why";
    Warning ReplicaBehind(bucket: String, minutes: i64) "the replica {bucket} may lack the changes of the last {minutes} min";
    Warning ReplicaPointHeld(bucket: String, point: String)
        "much of the source of {bucket} was removed or rewritten after {point}; that snapshot is pinned until `holdfast replica release {bucket}`"
        or "much of the source of {bucket} was removed or rewritten after {point}; that point stays until `holdfast replica release {bucket}`";
    Warning ReplicaDiffers(bucket: String, count: u64)
        "the replica {bucket} differed from its source in {count} items; run `holdfast replica verify {bucket} --deep`";
    Warning ReplicaUnverified(bucket: String) "the verification of the replica {bucket} is overdue";
    Note BucketsNotReplicated(names: String) "no replica token covers these new buckets, so no other site copies them: {names}";
    Warning WebhookFailing(name: String, why: String) "the webhook {name} is failing: {why}";
    Warning WebhookBehind(name: String, minutes: u64) "the webhook {name} is {minutes} min behind, and loses events when they are trimmed";
    Warning WebhookLostEvents(name: String, count: u64, time: String)
        "the webhook {name} has lost up to {count} events, the last at {time}; its receiver must list the buckets again";
    Warning LimitOutgrown(text: String) "{text}";
    Warning TokensNearlyFull(count: usize, listed: usize, limit: usize)
        "{count} tokens name {listed} buckets, and the limit of each number is {limit}; revoke unused ones from `holdfast token list`";
    Warning StoreRefusesDeletes(text: String) "{text}";
    Warning CacheImpaired(dir: String, state: &'static str, why: String) "the cache in {dir} is {state}: {why}";
    Warning TestSwitch(variable: &'static str, effect: &'static str) "{variable} is set: {effect}";
    Warning NotEncrypted(path: String, remedy: String) "{path} is not encrypted: {remedy}";
    Warning DiskKeyAtRisk(text: String) "{text}";
    Warning StoreKeyAtRisk(text: String) "{text}";
    Warning SecretPredatesRotation(secret: String, remedy: String) "{secret} predates the rotation; {remedy}";
    Warning MoreSecretsPredateRotation(count: usize) "{count} more secrets predate the rotation; they are listed as these are replaced";
    Warning ReplicaTokenEnded(id: u64)
        "the replica token {id} has ended, but keeps its snapshots; run `holdfast token revoke {id}` once its replica has synced with a new token";
    Warning KeysWithheldFromReplica(token: u64, count: usize)
        "the replica with the token {token} lacks the S3 keys that expire or are disabled ({count}); upgrade its cluster, and run `holdfast admin upgrade` there";
    Warning KeysWithheldBySource(bucket: String, count: usize)
        "the replica {bucket} lacks the S3 keys of its source that expire or are disabled ({count}); run `holdfast admin upgrade`";
    Warning SignInImpaired(text: String) "sign-in: {text}";
    Note NodeInMaintenance(node: Named, left: String) "{node} is in maintenance for another {left}: its absence starts no rebuild";
    Note NodeExpectedBack(node: Named, left: String, id: u64)
        "{node} is expected back, so stripes get at most one spare shard; the rest is rebuilt in {left}, or by `holdfast node rebuild {id}`";
    Note SharedDevice(osds: String, codes: String) "{osds} share one device: data stored in {codes} would be lost with it"
        or "{osds} lie on one device: what is stored in {codes} would be lost with it";
}

impl std::fmt::Display for Condition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.describe().2[0])
    }
}

/// An entry of `conditions` in the status.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Finding {
    pub code: String,
    pub severity: Severity,
    pub text: String,
    #[serde(default)]
    pub about: About,
}

/// The health and its conditions.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Verdict {
    pub health: Health,
    pub reasons: Vec<String>,
    pub warnings: Vec<String>,
    pub notes: Vec<String>,
    pub conditions: Vec<Finding>,
}

impl Verdict {
    /// `prefix` names the host that the conditions are about, if any. The health never improves.
    pub fn add(&mut self, prefix: &str, conditions: impl IntoIterator<Item = Condition>) {
        for condition in conditions {
            let (code, severity, sentences) = condition.describe();
            let (health, list) = match severity {
                Severity::Ok => (Health::Ok, &mut self.reasons),
                Severity::Degraded => (Health::Degraded, &mut self.reasons),
                Severity::Failed => (Health::Failed, &mut self.reasons),
                Severity::Warning => (Health::Ok, &mut self.warnings),
                Severity::Note => (Health::Ok, &mut self.notes),
            };
            list.extend(sentences.last().map(|released| format!("{prefix}{released}")));
            self.health = self.health.max(health);
            let text = for_terminal(&format!("{prefix}{}", sentences[0]));
            self.conditions.push(Finding { code: code.into(), severity, text, about: condition.about() });
        }
    }

    /// Adds the conditions that a host has found in itself. A single process has no name.
    pub fn add_of_host(&mut self, host: Option<&str>, conditions: impl IntoIterator<Item = Condition>) {
        let known = self.conditions.len();
        self.add(&host.map_or(String::new(), |host| format!("{host}: ")), conditions);
        for found in &mut self.conditions[known..] {
            found.about.host = host.map(String::from);
        }
    }

    /// Takes the conditions that `node` has found while another node leads, and returns those that concern only itself.
    ///
    /// A failed replica only degrades such a cluster. It appears once and as the leader words it, even before the leader has heard of it.
    pub fn merge_replica(&mut self, node: Named, dir: String, mut own: Vec<Condition>) -> Vec<Condition> {
        let failure = own.iter().find_map(|found| if let Condition::MetadataFailed(why) = found { Some(why.clone()) } else { None });
        let Some(why) = failure else { return own };
        own.retain(|found| {
            !matches!(found, Condition::MetadataFailed(_) | Condition::LogCopyBehind(..) | Condition::MetadataDeviceHangs(..))
        });
        if !self.conditions.iter().any(|found| found.is_stopped_replica_of(node.id())) {
            self.add("", [Condition::ReplicaStopped(node, why, Some(dir))]);
        }
        own
    }

    /// Lists the sentences that have come without their conditions, under the code `Other`.
    pub fn completed(mut self) -> Verdict {
        if self.conditions.is_empty() {
            let reason = [Severity::Ok, Severity::Degraded, Severity::Failed][self.health as usize];
            for (severity, list) in [(reason, &self.reasons), (Severity::Warning, &self.warnings), (Severity::Note, &self.notes)] {
                let finding = |text: &String| Finding { code: "Other".into(), severity, text: for_terminal(text), about: About::default() };
                self.conditions.extend(list.iter().map(finding));
            }
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_replica_under_another_leader_is_one_reason_for_degraded() {
        let mut verdict = Verdict::default();
        for _ in 0..2 {
            let own = vec![
                Condition::LogCopyBehind("lost".into(), "/d".into()),
                Condition::MetadataFailed("EIO".into()),
                Condition::MetadataFull(),
            ];
            assert_eq!(verdict.merge_replica(Named::new("node.2", "node.2".into()), "/d".into(), own), [Condition::MetadataFull()]);
            assert_eq!(verdict.health, Health::Degraded);
            assert_eq!(verdict.reasons, ["the metadata of node.2 has stopped: EIO"]);
        }
    }

    #[test]
    fn json_keeps_the_released_sentence_and_only_reasons_change_the_health() {
        let mut verdict = Verdict::default();
        verdict.add("a: ", [Condition::Full(3), Condition::MetadataUnconfirmed()]);
        assert_eq!(verdict.warnings, ["a: full: 3 MiB are free for data, writes are refused; deletes and reads go on"]);
        assert!(verdict.health == Health::Ok && verdict.conditions[0].code == "Full" && verdict.conditions[0].text.ends_with("still work"));
        verdict.add("", [Condition::StripesUnreadable(2), Condition::StripesInRepair(1)]);
        assert_eq!((verdict.health, &verdict.reasons[1][..]), (Health::Failed, "2 stripes have lost more than their code can replace"));
        let bare = Verdict { conditions: Vec::new(), ..verdict }.completed();
        assert_eq!((bare.conditions.len(), bare.conditions[3].severity), (4, Severity::Warning));
    }
}
