//! Versioned writes, legal holds and lifecycle rules through a gateway, under faults and against a model.
//!
//! After each request the client lists the key. Every difference from the model needs an explanation: a request whose outcome is
//! unknown, or a rule that is due. At the end the rules must have removed all that they cover, and the rest must read back.

use super::faults::Fault;
use super::{Broken, World, host, simulate, stuck};
use crate::coverage::Coverage;
use crate::{Failure, content};
use futures::TryStreamExt;
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_base::level::{CurrentLevel, FormatLevel};
use holdfast_objstore_base::sim::Rng;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::meta::Owner;
use holdfast_objstore_rpc::sim::Faults;
use holdfast_objstore_s3::{Config, Door, request};
use s3s::dto::*;
use s3s::{S3, S3ErrorCode, S3Result};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The day of lifecycle rules in every simulated cluster.
pub const DAY: Duration = Duration::from_secs(2);
const BUCKET: &str = "versions";
/// No rule covers `keep`. `old` keeps [`NEWER_KEPT`] noncurrent versions. Everything in `tmp` expires.
const KEYS: [&str; 4] = ["keep", "old", "tmp/1", "tmp/2"];
const NEWER_KEPT: usize = 2;
const CURRENT_DAYS: u32 = 2;
const FAULTS: [Fault; 3] = [Fault::LeaderPartition, Fault::PowerCut, Fault::Blackout];

#[derive(Debug, Clone)]
struct Version {
    id: String,
    /// The write that made it, or `None` for a delete marker.
    write: Option<u32>,
    /// It was not created before this moment.
    created: Instant,
    /// `None` after a change whose outcome is unknown.
    is_held: Option<bool>,
}

#[derive(Debug, Default)]
struct Key {
    /// Newest first.
    versions: Vec<Version>,
    /// By id, the earliest moment at which a version can have become noncurrent.
    superseded: BTreeMap<String, Instant>,
    /// Requests that may have taken effect: writes and markers with the time of their start, and deletions.
    maybe_added: Vec<(Option<u32>, Instant)>,
    maybe_removed: BTreeSet<String>,
}

struct Client {
    door: Door,
    _cluster: Arc<holdfast_fs_node::Client>,
    keys: [Key; KEYS.len()],
    writes: u32,
    coverage: Coverage,
}

fn wrong(why: String) -> Broken {
    ("versions", why)
}

/// The size identifies the write, and alternates between inline data and stripes.
fn body(write: u32) -> bytes::Bytes {
    let cells = content::make(write, 0, if write.is_multiple_of(3) { 60 } else { 8 });
    cells.slice(..cells.len() - write as usize)
}

/// `None` if the outcome is unknown.
pub(super) fn outcome<T>(result: S3Result<T>) -> Result<Option<T>, Broken> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(e) if *e.code() == S3ErrorCode::ServiceUnavailable => Ok(None),
        Err(e) => Err(wrong(format!("{e:?}"))),
    }
}

/// The gateway works while its client exists.
pub(super) async fn gateway(world: &World, code: Code) -> Result<(Door, Arc<holdfast_fs_node::Client>), Broken> {
    let client = world.client("gateway").await?;
    let config = Config {
        region: "here".into(),
        code,
        owner: Owner { uid: 0, gid: 0 },
        connections_max: 1,
        unavailable_wait: Duration::from_secs(30),
        part_bytes_min: 0,
        level: CurrentLevel::new(FormatLevel::NEWEST),
    };
    let door =
        Door::open(client.meta(), client.objects(), Budget::new(host::BUDGET_BYTES), config, Default::default()).await.map_err(stuck)?;
    Ok((door, client))
}

impl Client {
    async fn open(world: &World, code: Code) -> Result<Self, Broken> {
        let (door, client) = gateway(world, code).await?;
        let create = CreateBucketInput { bucket: BUCKET.into(), object_lock_enabled_for_bucket: Some(true), ..Default::default() };
        door.operations().create_bucket(request(create)).await.map_err(stuck)?;
        let rule = |prefix: &str, days: Option<i32>, kept: usize| LifecycleRule {
            id: None,
            status: ExpirationStatus::from_static(ExpirationStatus::ENABLED),
            prefix: Some(prefix.into()),
            filter: None,
            expiration: days.map(|_| LifecycleExpiration { days, ..Default::default() }),
            noncurrent_version_expiration: Some(NoncurrentVersionExpiration {
                noncurrent_days: Some(1),
                newer_noncurrent_versions: Some(kept as i32),
            }),
            abort_incomplete_multipart_upload: None,
            transitions: None,
            noncurrent_version_transitions: None,
        };
        let rules = vec![rule("old", None, NEWER_KEPT), rule("tmp/", Some(CURRENT_DAYS as i32), 0)];
        let lifecycle_configuration = Some(BucketLifecycleConfiguration { rules });
        let configure = PutBucketLifecycleConfigurationInput { bucket: BUCKET.into(), lifecycle_configuration, ..Default::default() };
        door.operations().put_bucket_lifecycle_configuration(request(configure)).await.map_err(stuck)?;
        Ok(Self { door, _cluster: client, keys: Default::default(), writes: 0, coverage: Coverage::default() })
    }

    async fn step(&mut self, rng: &mut Rng) -> Result<(), Broken> {
        let number = rng.below(KEYS.len() as u64) as usize;
        let (s3, model, started) = (self.door.operations(), &mut self.keys[number], Instant::now());
        let (bucket, key) = (BUCKET.to_string(), KEYS[number].to_string());
        let chosen = model.versions.get(rng.below(model.versions.len() as u64 + 1) as usize).cloned();
        let (mut acknowledged, mut deleted) = (None, None);
        match (rng.below(10), chosen) {
            (0..2, Some(version)) => {
                let input = DeleteObjectInput { bucket, key, version_id: Some(version.id.clone()), ..Default::default() };
                match s3.delete_object(request(input)).await {
                    Err(e) if *e.code() == S3ErrorCode::AccessDenied && version.is_held != Some(false) => {
                        self.coverage.add("deletions refused", 1)
                    }
                    result => {
                        if outcome(result)?.is_some() {
                            if version.is_held == Some(true) {
                                return Err(wrong(format!("{version:?} was deleted")));
                            }
                            deleted = Some(version.id.clone());
                        }
                        model.maybe_removed.insert(version.id);
                    }
                }
            }
            (2..4, Some(version)) if version.write.is_some() => {
                let is_held = version.is_held != Some(true);
                let legal_hold =
                    Some(ObjectLockLegalHold { status: Some(ObjectLockLegalHoldStatus::from_static(if is_held { "ON" } else { "OFF" })) });
                let input = PutObjectLegalHoldInput { bucket, key, version_id: Some(version.id.clone()), legal_hold, ..Default::default() };
                match s3.put_object_legal_hold(request(input)).await {
                    // A rule was faster. The listing decides whether it was due.
                    Err(e) if *e.code() == S3ErrorCode::NoSuchVersion => {}
                    result => {
                        let is_held = outcome(result)?.map(|_| is_held);
                        model.versions.iter_mut().filter(|other| other.id == version.id).for_each(|version| version.is_held = is_held);
                    }
                }
            }
            (4, _) => {
                let result = s3.delete_object(request(DeleteObjectInput { bucket, key, ..Default::default() })).await;
                acknowledged = Some((None, outcome(result)?.map(|response| response.output.version_id)));
            }
            _ => {
                self.writes += 1;
                let body = Some(s3s::Body::from(body(self.writes)).into());
                let result = s3.put_object(request(PutObjectInput { bucket, key, body, ..Default::default() })).await;
                acknowledged = Some((Some(self.writes), outcome(result)?.map(|response| response.output.version_id)));
            }
        }
        match acknowledged {
            Some((write, Some(id))) => {
                let id = id.ok_or_else(|| wrong("a write has no version id".into()))?;
                model.versions.insert(0, Version { id, write, created: started, is_held: Some(false) });
                self.coverage.add("versions acknowledged", 1);
            }
            Some((write, None)) => model.maybe_added.push((write, started)),
            None => {}
        }
        self.compare(number).await?;
        match self.keys[number].versions.iter().find(|version| Some(&version.id) == deleted.as_ref()) {
            Some(version) => Err(wrong(format!("{version:?} is listed after its deletion"))),
            None => Ok(()),
        }
    }

    /// The ids and sizes of a key's versions, newest first. Ids sort by age.
    async fn list(&self, number: usize) -> Result<Vec<(String, Option<usize>)>, Broken> {
        loop {
            let input = ListObjectVersionsInput { bucket: BUCKET.into(), prefix: Some(KEYS[number].into()), ..Default::default() };
            let Some(response) = outcome(self.door.operations().list_object_versions(request(input)).await)? else {
                sleep(Duration::from_millis(200)).await;
                continue;
            };
            let objects =
                response.output.versions.into_iter().flatten().map(|version| (version.version_id, version.size.map(|size| size as usize)));
            let markers = response.output.delete_markers.into_iter().flatten().map(|marker| (marker.version_id, None));
            let mut listed: Vec<_> = objects.chain(markers).map(|(id, size)| (id.unwrap_or_default(), size)).collect();
            listed.sort_by(|a, b| b.cmp(a));
            return Ok(listed);
        }
    }

    async fn compare(&mut self, number: usize) -> Result<(), Broken> {
        let listed = self.list(number).await?;
        let (key, model, now) = (KEYS[number], &mut self.keys[number], Instant::now());
        let unexplained = |what: &str, model: &Key| wrong(format!("{key}: {what}; listed {listed:?}; model {model:?}"));
        if !model.versions.is_sorted_by(|a, b| a.id > b.id) {
            return Err(unexplained("a newer version has a lower id", model));
        }
        let expires = key.starts_with("tmp/");
        for (id, size) in listed.iter().rev() {
            let size_of = |write: Option<u32>| write.map(|write| body(write).len());
            if model.versions.iter().any(|known| (&known.id, size_of(known.write)) == (id, *size)) {
                continue;
            }
            let place = model.versions.partition_point(|known| known.id > *id);
            let earliest_object =
                model.versions[place..].iter().map(|older| (older.write, older.created)).chain(model.maybe_added.iter().copied());
            let expiry = earliest_object.filter(|(write, _)| write.is_some()).map(|(_, created)| created + CURRENT_DAYS * DAY).min();
            let (write, created) = match model.maybe_added.iter().position(|(write, _)| size_of(*write) == *size) {
                // A request or a rule may have made a marker, so that doubt remains.
                Some(at) if size.is_none() => (None, expiry.map_or(model.maybe_added[at].1, |expiry| expiry.min(model.maybe_added[at].1))),
                Some(at) => model.maybe_added.remove(at),
                None => {
                    self.coverage.add("markers added by rules", 1);
                    (
                        None,
                        expiry
                            .filter(|expiry| expires && size.is_none() && *expiry <= now)
                            .ok_or_else(|| unexplained(&format!("{id} appeared"), model))?,
                    )
                }
            };
            model.versions.insert(place, Version { id: id.clone(), write, created, is_held: Some(false) });
        }
        for pair in model.versions.windows(2) {
            model.superseded.entry(pair[1].id.clone()).and_modify(|at| *at = pair[0].created.min(*at)).or_insert(pair[0].created);
        }
        for (newer, version) in model.versions.iter().enumerate().filter(|(_, known)| listed.iter().all(|(id, _)| *id != known.id)) {
            // In `tmp`, a marker that the model never saw may have come and gone.
            let unseen = (expires && version.write.is_some()).then(|| version.created + CURRENT_DAYS * DAY);
            let superseded = model
                .superseded
                .get(&version.id)
                .copied()
                .into_iter()
                .chain(unseen)
                .chain(model.maybe_added.iter().map(|(_, at)| *at))
                .min();
            let is_old = superseded.is_some_and(|at| at + DAY <= now);
            let is_lone_marker =
                version.write.is_none() && version.created + CURRENT_DAYS * DAY <= now && listed.iter().all(|(id, _)| *id > version.id);
            let is_due = if expires { is_old || is_lone_marker } else { key == "old" && is_old && newer > NEWER_KEPT };
            if version.is_held == Some(true) || !is_due && !model.maybe_removed.contains(&version.id) {
                return Err(unexplained(&format!("{} vanished", version.id), model));
            }
            self.coverage.add("versions expired", is_due.into());
        }
        model.versions.retain(|known| listed.iter().any(|(id, _)| *id == known.id));
        model.maybe_removed.retain(|id| listed.iter().any(|(listed, _)| listed == id));
        Ok(())
    }

    /// Whether the rules have nothing left to do.
    fn is_settled(&self) -> bool {
        KEYS.iter().zip(&self.keys).all(|(key, model)| {
            let are_held = |from: usize| model.versions.iter().skip(from).all(|version| version.is_held != Some(false));
            match *key {
                "keep" => true,
                "old" => are_held(1 + NEWER_KEPT),
                _ => are_held(1) && model.versions.len() != 1 && model.versions.first().is_none_or(|current| current.write.is_none()),
            }
        })
    }

    async fn read_back(&mut self) -> Result<(), Broken> {
        for (key, model) in KEYS.iter().zip(&self.keys) {
            for (version, write) in model.versions.iter().filter_map(|version| Some((version, version.write?))) {
                let input = GetObjectInput {
                    bucket: BUCKET.into(),
                    key: key.to_string(),
                    version_id: Some(version.id.clone()),
                    ..Default::default()
                };
                let data = match self.door.operations().get_object(request(input)).await {
                    Err(e) if *e.code() == S3ErrorCode::NoSuchVersion && version.is_held.is_none() => continue,
                    result => result.map_err(stuck)?.output.body.ok_or_else(|| wrong("no body".into()))?,
                };
                if data.try_collect::<Vec<_>>().await.map_err(stuck)?.concat() != body(write) {
                    return Err(wrong(format!("{version:?} of {key} has other bytes")));
                }
                self.coverage.add("versions read back", 1);
            }
        }
        Ok(())
    }
}

/// Runs one seed, and returns what happened in it.
pub fn run(seed: u64, keep: bool) -> Result<Coverage, Failure> {
    simulate(seed, None, keep, async |world| {
        let (code, mut rng, mut fault_rng) = (Code::new(2, 1), Rng::new(seed), Rng::new(!seed));
        world.build(3, 1, code).await?;
        let mut client = Client::open(world, code).await?;
        for fault in [seed, seed + 1].map(|kind| FAULTS[kind as usize % FAULTS.len()]) {
            world.set_faults(if seed.is_multiple_of(2) { Faults::default() } else { Faults::lossy() });
            let over = Told::new(false);
            let strike = async {
                sleep(Duration::from_millis(4000 + fault_rng.below(3000))).await;
                let struck = fault.strike(world, &mut fault_rng).await;
                over.tell(|over| *over = true);
                struck
            };
            let work = async {
                while !over.get() {
                    client.step(&mut rng).await?;
                    sleep(Duration::from_millis(rng.below(300))).await;
                }
                Ok(())
            };
            futures::try_join!(strike, work)?;
            world.set_faults(Faults::default());
            world.await_redundancy().await?;
        }
        for _ in 0..30 {
            sleep(DAY).await;
            for number in 0..KEYS.len() {
                client.compare(number).await?;
            }
            if client.is_settled() {
                return client.read_back().await.map(|()| client.coverage);
            }
        }
        Err(stuck(format!("the rules leave work undone: {:?}", client.keys)))
    })
}
