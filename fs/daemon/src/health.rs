//! What `status` says of the whole cluster: whether it can still lose devices as its codes promise, and whether its metadata can.

use super::data::Running;
use super::osds::OsdState;
use super::{mirrors, snapshots};
use holdfast_meta_server::Status;
use holdfast_objstore_ec::placement::lost_at_most;
use holdfast_objstore_proto::meta::Bucket;
use holdfast_objstore_proto::{Code, DeviceId, OsdId, StripeId};
use holdfast_objstore_repair::Repair;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// So long the device of the metadata's state may take for one call before `status` tells.
const STANDS: Duration = Duration::from_secs(3);

/// So long a stripe may lack a shard before `status` tells: on a busy machine some come late, and are made at once.
const LATE: Duration = Duration::from_secs(10);

/// Stripes that were published without all their shards, and since when that is known.
#[derive(Default)]
pub struct Lacking(Mutex<BTreeMap<StripeId, Instant>>);

impl Lacking {
    /// Takes in which they are now.
    pub fn look(&self, now: impl Iterator<Item = StripeId>) {
        let mut known = self.0.lock();
        *known = now.map(|id| (id, known.get(&id).copied().unwrap_or_else(Instant::now))).collect();
    }

    /// Those that have lacked one for long.
    fn count(&self) -> usize {
        self.0.lock().values().filter(|since| since.elapsed() >= LATE).count()
    }
}

/// `ok`, `degraded` or `failed`, and a sentence for each reason.
pub fn health(r: &Running, meta: &Status) -> (&'static str, Vec<String>) {
    let (mut health, mut reasons) = match r.single() {
        Some(single) => redundancy(r, &single.repair, r.lacking.count(), &meta.buckets),
        // The leader judges the data. A member judges only its own metadata.
        None => ("ok", Vec::new()),
    };
    let copies = mirrors::reasons(&meta.mirrors);
    if !copies.is_empty() && health == "ok" {
        health = "degraded";
    }
    reasons.extend(copies);
    let layout = r.osds.layout();
    for dir in r.metas_gone.lock().iter().filter_map(|place| layout.dirs.get(*place as usize)) {
        let way = "bring it back, or start anew with --meta and another folder in its place";
        reasons.push(format!("{} is not there, and is to keep the metadata: {way}", dir.display()));
        if health == "ok" {
            health = "degraded";
        }
    }
    if let Some(why) = meta.snapshot.as_ref().and_then(snapshots::reason) {
        reasons.push(why);
        if health == "ok" {
            health = "degraded";
        }
    }
    if r.unconfirmed.load(std::sync::atomic::Ordering::Acquire) {
        reasons.push(
            "the metadata is from before (a backup, or a log that may not be the newest): nothing is deleted that it does not know until \
             `holdfast admin meta confirm`"
                .into(),
        );
    }
    if meta.stands >= STANDS {
        let s = meta.stands.as_secs();
        reasons.push(format!(
            "{}, which keeps the metadata's state, has not answered for {s} s: sooner or later every change waits for it",
            layout.home().display()
        ));
        if health == "ok" {
            health = "degraded";
        }
    }
    if let Some(log) = meta.external.as_ref().filter(|log| log.outage.is_some()) {
        health = if log.overdue || health == "failed" { "failed" } else { "degraded" };
        reasons.extend(log.outage.clone());
    }
    if let Some(why) = &meta.failed {
        health = "failed";
        reasons.push(format!("metadata: {why}{}", r.way_out.get().map_or("", String::as_str)));
    }
    (health, reasons)
}

/// Whether what is stored can still lose devices as its code promises.
fn redundancy(running: &Running, repair: &Repair, missing_stripes: usize, buckets: &[(Bucket, bool)]) -> (&'static str, Vec<String>) {
    let losses = running.losses();
    // One that no stripe names any more takes nothing from any.
    let lost: Vec<OsdId> = losses.iter().filter(|l| l.needed).map(|l| l.osd).collect();
    let (layout, mut all) = (running.osds.layout(), running.osds.list());
    // Nor are there shards on it that others would have to take.
    all.retain(|o| losses.iter().all(|l| l.needed || l.osd != o.id));
    // One that was not found was where those of its folder are, if it is no device itself, and is lost with them when there are none.
    let place = |osd: &OsdState| match layout.place(osd.id).is_some_and(|p| p.device.is_some()) {
        true => osd.path.clone(),
        false => osd.path.parent().unwrap_or(&osd.path).to_path_buf(),
    };
    let device = |osd: &OsdState| {
        let beside = || all.iter().filter(|o| place(o) == place(osd));
        let unknown = || DeviceId(u64::MAX - all.iter().position(|o| place(o) == place(osd)).unwrap_or(0) as u64);
        osd.device().or_else(|| beside().find_map(|o| o.device())).unwrap_or_else(unknown)
    };
    let without = |code: Code, out: &dyn Fn(&OsdId) -> bool| {
        lost_at_most(code, &all.iter().map(|o| (device(o), out(&o.id))).collect::<Vec<_>>()) > code.m as usize
    };
    let fails = |code: Code| without(code, &|osd| lost.contains(osd));
    let mut reasons: Vec<String> = losses.into_iter().map(|l| l.why).collect();
    let repair = repair.progress();
    let weak: Vec<&Bucket> = buckets.iter().filter(|(b, used)| *used && fails(b.code)).map(|(b, _)| b).collect();
    for b in &weak {
        reasons.push(format!(
            "the bucket {} has the code {} and cannot make up for {} OSDs",
            String::from_utf8_lossy(&b.name),
            b.code,
            lost.len()
        ));
    }
    let hang: Vec<(OsdId, Duration)> =
        all.iter().filter_map(|o| Some((o.id, o.slow().filter(|s| *s >= STANDS && o.failure().is_none())?))).collect();
    let out = |osd: &OsdId| lost.contains(osd) || hang.iter().any(|h| h.0 == *osd);
    if let Some(longest) = hang.iter().map(|h| h.1).max().filter(|_| without(running.layout.code, &out)) {
        let names: Vec<String> = hang.iter().map(|h| h.0.to_string()).collect();
        reasons.push(format!(
            "no answer from {} for {} s, and the code {} cannot do without: what needs them waits",
            names.join(" "),
            longest.as_secs(),
            running.layout.code
        ));
    }
    if missing_stripes > 0 {
        reasons.push(format!("{missing_stripes} stripes wait for a missing shard"));
    }
    if repair.queued > 0 {
        reasons.push(format!("{} stripes are being repaired", repair.queued));
    }
    if repair.waiting > 0 {
        reasons.push(format!(
            "{} stripes lack shards that no OSD can take now: each has one of the stripe, no room, or does not serve",
            repair.waiting
        ));
    }
    if repair.lost > 0 {
        reasons.push(format!("{} stripes have lost more than their code can replace", repair.lost));
    }
    let health = match fails(running.layout.code) || !weak.is_empty() || repair.lost > 0 {
        true => "failed",
        false if reasons.is_empty() => "ok",
        false => "degraded",
    };
    (health, reasons)
}
