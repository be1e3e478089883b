//! S3 requests, with versions, object lock and lifecycle rules.

use super::path;
use crate::Broken;
use crate::content::{self, CELL};
use crate::search::feature::Feature;
use crate::search::files::{Done, Stop};
use crate::search::model::{Cells, Change, EXPIRING, FileId, Outcome, Place, Targets, Version, site_of};
use crate::search::mounts::{Claim, Claimed, Gateway, Mount};
use crate::search::plan::Values;
use crate::search::properties::kept::{get_object, get_version, receive};
use crate::search::properties::told::{self, Failed, Refusal, Reports};
use crate::search::run::Run;
use crate::search::site::REQUEST_WAIT;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_s3::request;
use s3s::dto::*;
use s3s::{S3, S3Error, S3ErrorCode, S3Result};
use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, SystemTime};
use tokio::time::Instant;

const FLAT: Place = 2;
const RETENTION: Duration = Duration::from_secs(30);

struct Client<'a> {
    run: &'a Run,
    gateway: Rc<Gateway>,
    place: Place,
    bucket: String,
    request_began: Cell<Instant>,
}

/// Runs requests on a bucket that takes writes, until they end or the gateway dies.
async fn on_bucket(run: &Run, place: Place, requests: impl AsyncFnOnce(&Client) -> Done) -> Result<(), Broken> {
    let (Some(Ok(_gate)), Some(bucket)) = (run.gates.get(place).map(|gate| gate.try_read()), run.primary_name(place)) else {
        return Ok(());
    };
    let Some(gateway) = run.gateway(site_of(place)).await else { return Ok(()) };
    let client = Client { run, gateway, place, bucket: String::from_utf8_lossy(&bucket).into(), request_began: Cell::new(Instant::now()) };
    match client.gateway.access.power.during(Box::pin(requests(&client))).await {
        Some(Err(Stop::Broken((promise, why)))) => Err((promise, format!("S3 on place {place}: {why}"))),
        _ => Ok(()),
    }
}

fn versioned_place(run: &Run, step: &Values) -> Place {
    10 * step.index("site") + if step.is("tree") { run.settings.index("place") } else { FLAT }
}

fn body(id: u32, cells: std::ops::Range<usize>) -> Option<StreamingBlob> {
    Some(s3s::Body::from(content::make(id, cells.start as u32, cells.len() as u32)).into())
}

impl<'a> Client<'a> {
    async fn call<T>(&self, call: impl Future<Output = S3Result<T>>) -> S3Result<T> {
        self.request_began.set(Instant::now());
        let result = call.await;
        if self.gateway.access.power.is_off() { std::future::pending().await } else { result }
    }

    fn fail(&self, error: &S3Error) -> Stop {
        let what = format!("{}: {}", error.code().as_str(), error.message().unwrap_or_default());
        self.run.note(format_args!("S3 on place {}: {what}", self.place));
        if *error.code() == S3ErrorCode::ServiceUnavailable && self.has_waited_for_stalled_mount() {
            self.run.note(format_args!("the cause: the request has reached its limit beside a stalled mount"));
            return Stop::Skipped;
        }

        let call = Failed { place: self.place, process: self.gateway.number, reports: Reports::Nothing };
        told::explain(self.run, call, Refusal::of_s3(error), &what).map_or_else(Stop::Broken, |()| Stop::Skipped)
    }

    /// A mount that goes on committing is not evicted, so one stalled invalidation can outlast a request.
    fn has_waited_for_stalled_mount(&self) -> bool {
        let is_stalled = |mount: &Rc<Mount>| mount.place == self.place && mount.stalled_session.get() == Some(mount.vfs.session_id());
        self.request_began.get().elapsed() >= REQUEST_WAIT && self.run.clients.all().iter().any(is_stalled)
    }

    /// Claims a key and each file that it may lead to.
    fn claim(&self, place: Place, key: &str) -> Done<Vec<Claimed<'a>>> {
        let files = self.run.with(|model, doubts| model.tree(place).targets(key, doubts)).into_iter().flatten();
        let claims = files.map(|file| Claim::File(place, file)).chain([Claim::Name(place, key.into())]);
        claims.map(|claim| self.run.clients.claim(claim).ok_or(Stop::Skipped)).collect()
    }

    /// Runs a request that gives `key` one of `targets`. It returns the id of the version that it has created.
    async fn rebind(&self, key: &str, targets: Targets, call: impl Future<Output = S3Result<Option<String>>>) -> Done {
        let (run, place, now_ns) = (self.run, self.place, self.run.clock.now_ns());
        let created = if let [Some(file)] = targets[..] { Some(file) } else { None };
        let unversioned_bytes = run.with(|model, doubts| {
            let is_flat = model.bucket(place).is_flat;
            let tree = model.tree(place);
            let has_versions = tree.versions.keys().any(|(of, _)| of == key);
            let files = tree.targets(key, doubts).into_iter().flatten().filter(|_| is_flat && !has_versions);
            files.map(|file| (tree.files[&file].base.len() * CELL) as u64).max().unwrap_or(0)
        });

        run.with(|model, doubts| {
            let change = Change::new(targets, None, model.tick());
            run.note(format_args!("S3 on place {place}: {key} becomes {:?} at ticket {}", change.what, change.called));
            model.tree(place).begin_naming(key, change, doubts, now_ns);
            let versions = model.tree(place).versions.iter_mut().filter(|((of, _), _)| of == key);
            versions.for_each(|(_, version)| _ = version.superseded_ns.get_or_insert(now_ns));
        });

        // Only a request that gets a version id of its own surely leaves the null version alone.
        let null_id = (key.to_owned(), "null".to_owned());
        let null = run.model.borrow_mut().tree(place).versions.remove(&null_id);
        let result = self.call(call).await;

        if !matches!(result, Ok(None)) {
            // The former contents may stay as a null version that the reference state does not track.
            run.model.borrow_mut().unreferenced += unversioned_bytes;
        }
        // A DELETE that finds no file changes nothing, so the file can still return from an archive.
        let may_return = run.settings.is("archives")
            && created.is_none()
            && run.with(|model, doubts| model.tree(place).names[key].changes.iter().any(|change| change.is_lost(&doubts.lost)));
        {
            let model = &mut *run.model.borrow_mut();
            let (now, bucket) = (model.tick(), model.bucket(place));
            bucket.has_new_writes |= result.is_ok() && created.is_some();
            let change = bucket.tree.names.get_mut(key).and_then(|name| name.changes.last_mut()).expect("the key is claimed");
            (change.outcome, change.answered) = (if result.is_ok() && !may_return { Outcome::Done } else { Outcome::Unsure }, now);

            let id = result.as_ref().ok().map(|id| id.as_deref().unwrap_or("null"));
            let tree = &mut bucket.tree;
            tree.versions.extend(null.filter(|_| id.is_some_and(|id| id != "null")).map(|null| (null_id, null)));
            // A rule's delete marker, and a late request whose outcome is unknown, replace the null version.
            let is_sure = tree.names[key].changes.iter().all(|change| change.outcome == Outcome::Done) && !tree.is_unknown;
            let keeps_null = bucket.is_flat && tree.is_versioned && is_sure && !key.starts_with(EXPIRING);
            if let (Some(id), Some(file)) = (id.filter(|id| *id != "null" || keeps_null), created) {
                let cells = bucket.tree.files[&file].base.clone();
                // A mount may replace it at any time.
                let superseded_ns = (!bucket.is_flat).then_some(now_ns);
                let version =
                    Version { cells, created_ns: now_ns, superseded_ns, is_held: Some(false), retained_ns: 0, may_be_deleted: false };
                bucket.tree.versions.insert((key.into(), id.into()), version);
            }
        }

        let version = result.map_err(|error| self.fail(&error))?;
        run.effect(place, Feature::Objects);
        super::owner_quotas::witness(run, place, "S3 writes");
        version.inspect(|_| run.effect(place, Feature::Versions));
        Ok(())
    }

    fn new_file(&self, cells: Cells) -> FileId {
        self.run.model.borrow_mut().new_file(self.place, cells)
    }

    async fn put(&self, key: &str, cells: usize, in_parts: bool) -> Done {
        let (_claimed, id, s3) = (self.claim(self.place, key)?, self.run.recorder.write_id(), self.gateway.door.operations());
        let (bucket, file) = (self.bucket.clone(), self.new_file(vec![id; cells].into()));
        self.run.model.borrow_mut().written[site_of(self.place)] += (cells * CELL + 16384) as u64;

        let put = async {
            if !in_parts || cells < 2 {
                let input = PutObjectInput { bucket, key: key.into(), body: body(id, 0..cells), ..Default::default() };
                return Ok(s3.put_object(request(input)).await?.output.version_id);
            }

            self.run.model.borrow_mut().fragmented.insert(file, (cells * CELL) as u64);
            let input = CreateMultipartUploadInput { bucket: bucket.clone(), key: key.into(), ..Default::default() };
            let (upload_id, mut parts) =
                (s3.create_multipart_upload(request(input)).await?.output.upload_id.unwrap_or_default(), Vec::new());
            for (part_number, range) in [(1, 0..cells / 2), (2, cells / 2..cells)] {
                let (bucket, upload_id, body) = (bucket.clone(), upload_id.clone(), body(id, range));
                let input = UploadPartInput { bucket, key: key.into(), upload_id, part_number, body, ..Default::default() };
                let e_tag = s3.upload_part(request(input)).await?.output.e_tag;
                parts.push(CompletedPart { part_number: Some(part_number), e_tag, ..Default::default() });
            }

            let multipart_upload = Some(CompletedMultipartUpload { parts: Some(parts) });
            let input = CompleteMultipartUploadInput { bucket, key: key.into(), upload_id, multipart_upload, ..Default::default() };
            Ok(s3.complete_multipart_upload(request(input)).await?.output.version_id)
        };

        self.run.model.borrow_mut().unreferenced += (cells * CELL) as u64;
        self.rebind(key, vec![Some(file)], put).await?;
        self.run.model.borrow_mut().unreferenced -= (cells * CELL) as u64;
        Ok(())
    }
}

pub async fn put_at(run: &Run, place: Place, key: &str, kib: usize, in_parts: bool) -> Result<(), Broken> {
    on_bucket(run, place, async |client| client.put(key, 2 * kib, in_parts).await).await
}

pub async fn put(run: &Run, step: &Values) -> Result<(), Broken> {
    put_at(run, step.index("place"), &path(step.get("path")), step.index("kib"), step.is("parts")).await
}

pub async fn put_version(run: &Run, step: &Values) -> Result<(), Broken> {
    put_at(run, versioned_place(run, step), &path(step.get("path") | 4), step.index("kib").min(300), false).await
}

pub async fn get(run: &Run, step: &Values) -> Result<(), Broken> {
    let key = path(step.get("path"));
    on_bucket(run, step.index("place"), async |client| {
        let _claimed = client.claim(client.place, &key)?;
        let seen =
            client.call(get_object(&client.gateway.door, &client.bucket, &key, None)).await.map_err(|error| client.fail(&error))??;
        Ok(run.with(|model, doubts| model.tree(client.place).check(&key, seen.as_deref(), doubts)).map(drop)?)
    })
    .await
}

/// A GET whose client pauses while other steps change the object. It returns the bytes of a prompt GET with the same ETag.
/// In a tree, it may report the change instead.
pub async fn download(run: &Run, step: &Values) -> Result<(), Broken> {
    let key = path(step.get("path"));
    on_bucket(run, step.index("place"), async |client| {
        let (claimed, s3) = (client.claim(client.place, &key)?, client.gateway.door.operations());
        let open = async || {
            let input = GetObjectInput { bucket: client.bucket.clone(), key: key.clone(), ..Default::default() };
            match client.call(s3.get_object(request(input))).await {
                Err(error) if *error.code() == S3ErrorCode::NoSuchKey => Err(Stop::Skipped),
                reply => reply.map(|reply| reply.output).map_err(|error| client.fail(&error)),
            }
        };

        let prompt = open().await?;
        let expected = client.call(receive(prompt.body)).await.map_err(|error| client.fail(&error))?;
        let slow = open().await?;

        drop(claimed);
        tokio::time::sleep(Duration::from_secs(step.get("seconds"))).await;
        let is_tree = !run.model.borrow_mut().bucket(client.place).is_flat;

        match client.call(receive(slow.body)).await {
            Ok(bytes) if slow.e_tag == prompt.e_tag && bytes != expected => {
                return Err(Stop::Broken(("Kept", format!("a slow download of {key} has other bytes than its ETag"))));
            }
            Ok(_) => run.count("slow downloads judged"),
            Err(error) if is_tree && error.message().is_some_and(|text| text.contains("changed while it was read")) => {}
            Err(error) => return Err(client.fail(&error)),
        }
        Ok(())
    })
    .await
}

/// Reads the ordinary paths of the mounts' tree over S3, and remembers what each version id has returned.
pub async fn note_versions(run: &Run, step: &Values) -> Result<(), Broken> {
    tokio::time::sleep(Duration::from_secs(step.get("seconds"))).await;
    on_bucket(run, 10 * step.index("site") + run.settings.index("place"), async |client| {
        for key in (0..super::PATHS).map(path) {
            let Ok(_claimed) = client.claim(client.place, &key) else { continue };
            let asked_ns = run.clock.now_ns();
            let seen =
                client.call(get_version(&client.gateway.door, &client.bucket, &key, None)).await.map_err(|error| client.fail(&error))??;
            run.with(|model, doubts| model.tree(client.place).check(&key, seen.as_ref().map(|(cells, _)| &**cells), doubts))?;
            if let Some((cells, Some(id))) = seen {
                super::versions::note(run.model.borrow_mut().tree(client.place), &key, id, cells, asked_ns)?;
            }
        }
        Ok(())
    })
    .await
}

pub async fn delete(run: &Run, step: &Values) -> Result<(), Broken> {
    let key = path(step.get("path"));
    on_bucket(run, step.index("place"), async |client| {
        let _claimed = client.claim(client.place, &key)?;
        let input = DeleteObjectInput { bucket: client.bucket.clone(), key: key.clone(), ..Default::default() };
        let mut request = request(input);
        // A client that names itself gets another command.
        if step.get("path").is_multiple_of(2) {
            request.headers.insert("user-agent", "search".parse().expect("the value is ASCII"));
        }
        client.rebind(&key, vec![None], async { client.gateway.door.operations().delete_object(request).await.map(|_| None) }).await
    })
    .await
}

/// CopyObject, also from another bucket of the same site.
pub async fn copy(run: &Run, step: &Values) -> Result<(), Broken> {
    let (source, from, to) = (step.index("place"), path(step.get("path")), path(step.get("to")));
    on_bucket(run, step.index("into"), async |client| {
        let bucket = run.primary_name(source).filter(|_| site_of(source) == site_of(client.place)).ok_or(Stop::Skipped)?;
        let _gate = run.gates[source].try_read().map_err(|_| Stop::Skipped)?;
        let _claimed = (client.claim(source, &from)?, client.claim(client.place, &to)?);

        let contents = || {
            let (doubts, model) = (run.suspicions(), &mut *run.model.borrow_mut());
            let file = model.tree(source).target(&from, &doubts)??;
            model.tree(source).files[&file].contents(&doubts.lost)
        };
        let cells = contents().ok_or(Stop::Skipped)?;

        run.model.borrow_mut().written[site_of(source)] += (cells.len() * CELL + 8192) as u64;
        let copy_source =
            CopySource::Bucket { bucket: String::from_utf8_lossy(&bucket).into(), key: from.as_str().into(), version_id: None };
        let input =
            CopyObjectInput::builder().bucket(client.bucket.clone()).key(to.clone()).copy_source(copy_source).build().expect("it is whole");

        let copy = async {
            let copied = client.gateway.door.operations().copy_object(request(input)).await;
            // The source may have lost writes or expired meanwhile.
            let is_sure = contents().is_some();
            run.model.borrow_mut().tree(client.place).is_unknown |= !is_sure;
            match copied {
                Err(error) if *error.code() == S3ErrorCode::NoSuchKey && !is_sure => Ok(None),
                copied => copied.map(|reply| reply.output.version_id.filter(|_| is_sure)),
            }
        };

        client.rebind(&to, vec![Some(client.new_file(cells))], copy).await?;
        run.effect(client.place, Feature::Copies);
        Ok(())
    })
    .await
}

pub async fn tag(run: &Run, step: &Values) -> Result<(), Broken> {
    on_bucket(run, step.index("place"), async |client| {
        let tagging = Tagging { tag_set: vec![Tag { key: Some("seed".into()), value: Some(step.get("seed").to_string()) }] };
        let input = PutObjectTaggingInput::builder().bucket(client.bucket.clone()).key(path(step.get("path"))).tagging(tagging).build();
        match client.call(client.gateway.door.operations().put_object_tagging(request(input.expect("it is whole")))).await {
            Err(error) if !matches!(error.code(), S3ErrorCode::NoSuchKey | S3ErrorCode::MethodNotAllowed) => Err(client.fail(&error)),
            _ => Ok(()),
        }
    })
    .await
}

/// Enables versioning (0), also object lock (1), or suspends versioning (2). Each may be refused.
pub async fn versioning(run: &Run, step: &Values) -> Result<(), Broken> {
    on_bucket(run, versioned_place(run, step), async |client| {
        let (s3, status) = (client.gateway.door.operations(), if step.get("how") == 2 { "Suspended" } else { "Enabled" });
        let configuration = VersioningConfiguration { status: Some(BucketVersioningStatus::from_static(status)), ..Default::default() };
        let input = PutBucketVersioningInput::builder().bucket(client.bucket.clone()).versioning_configuration(configuration).build();
        *run.model.borrow_mut().versioned.entry(client.place % 10).or_default() |= step.get("how") == 2;
        if client.call(s3.put_bucket_versioning(request(input.expect("it is whole")))).await.is_ok() {
            run.model.borrow_mut().tree(client.place).keeps_versions |= step.get("how") != 2;
            run.model.borrow_mut().tree(client.place).is_versioned = true;
            run.effect(client.place, Feature::Versions);
        }
        if step.get("how") == 1 {
            let lock = ObjectLockConfiguration { object_lock_enabled: Some(ObjectLockEnabled::from_static("Enabled")), rule: None };
            let input = PutObjectLockConfigurationInput {
                bucket: client.bucket.clone(),
                object_lock_configuration: Some(lock),
                ..Default::default()
            };
            let _ = s3.put_object_lock_configuration(request(input)).await;
        }
        Ok(())
    })
    .await
}

/// Deletes a version (0, 1), toggles its legal hold (2), gives it compliance retention (3), or tags it (4).
/// With `locked`, it prefers a version that has had a lock.
pub async fn change_version(run: &Run, step: &Values) -> Result<(), Broken> {
    on_bucket(run, versioned_place(run, step), async |client| {
        let mut versions = run.model.borrow_mut().tree(client.place).versions.clone();
        versions.retain(|(_, id), _| !super::versions::is_provisional(id));
        let has_lock = |version: &Version| version.is_held == Some(true) || version.retained_ns > 0;
        if step.is("locked") && versions.values().any(has_lock) {
            versions.retain(|_, version| has_lock(version));
        }
        let (id, before) = versions.iter().nth(step.rng().below(versions.len().max(1) as u64) as usize).ok_or(Stop::Skipped)?;
        let _claimed = client.claim(client.place, &id.0)?;

        let edit = |edit: &dyn Fn(&mut Version)| run.model.borrow_mut().tree(client.place).versions.get_mut(id).map(edit);
        let (s3, bucket, key, version_id) = (client.gateway.door.operations(), client.bucket.clone(), id.0.clone(), Some(id.1.clone()));

        match step.get("how") {
            2 => {
                let is_held = before.is_held != Some(true);
                let legal_hold =
                    Some(ObjectLockLegalHold { status: Some(ObjectLockLegalHoldStatus::from_static(if is_held { "ON" } else { "OFF" })) });
                edit(&|version| version.is_held = None);
                let input = PutObjectLegalHoldInput { bucket, key, version_id, legal_hold, ..Default::default() };
                // An earlier change whose outcome is unknown could still follow this one.
                if client.call(s3.put_object_legal_hold(request(input))).await.is_ok() && before.is_held.is_some() {
                    edit(&|version| version.is_held = Some(is_held));
                }
            }
            3 => {
                let until = SystemTime::UNIX_EPOCH + Duration::from_nanos(run.clock.wall_ns()) + RETENTION;
                let (mode, until_ns) =
                    (Some(ObjectLockRetentionMode::from_static("COMPLIANCE")), run.clock.now_ns() + RETENTION.as_nanos() as u64);
                let retention = Some(ObjectLockRetention { mode, retain_until_date: Some(until.into()) });
                let input = PutObjectRetentionInput { bucket, key, version_id, retention, ..Default::default() };
                if client.call(s3.put_object_retention(request(input))).await.is_ok() {
                    edit(&|version| version.retained_ns = until_ns);
                }
            }
            4 => {
                let tagging = Tagging { tag_set: vec![Tag { key: Some("seed".into()), value: Some(step.get("seed").to_string()) }] };
                let input = PutObjectTaggingInput::builder().bucket(bucket).key(key).version_id(version_id).tagging(tagging).build();
                let _ = client.call(s3.put_object_tagging(request(input.expect("it is whole")))).await;
            }
            _ => {
                let is_locked = || before.is_held == Some(true) || before.retained_ns > run.doubts().now_ns;
                edit(&|version| version.may_be_deleted |= before.is_held != Some(true));
                // Any earlier version may become the current one.
                run.model.borrow_mut().tree(client.place).is_unknown |= before.is_held != Some(true);
                let input = DeleteObjectInput { bucket, key, version_id, ..Default::default() };
                match client.call(s3.delete_object(request(input))).await {
                    Ok(_) if is_locked() && !before.may_be_deleted => {
                        return Err(Stop::Broken(("Kept", format!("the locked version {id:?} was deleted"))));
                    }
                    Ok(_) => drop(run.model.borrow_mut().tree(client.place).versions.remove(id)),
                    Err(error) if *error.code() == S3ErrorCode::AccessDenied => {
                        edit(&|version| version.may_be_deleted = before.may_be_deleted);
                        run.count("deletions of locked versions refused");
                    }
                    Err(error) => return Err(client.fail(&error)),
                }
            }
        }
        Ok(())
    })
    .await
}

pub async fn expire(run: &Run, step: &Values) -> Result<(), Broken> {
    on_bucket(run, step.index("place"), async |client| {
        let days = Some(step.get("days") as i32);
        let rule = LifecycleRule {
            id: None,
            status: ExpirationStatus::from_static(ExpirationStatus::ENABLED),
            prefix: Some(EXPIRING.into()),
            filter: None,
            expiration: Some(LifecycleExpiration { days, ..Default::default() }),
            noncurrent_version_expiration: Some(NoncurrentVersionExpiration { noncurrent_days: days, newer_noncurrent_versions: None }),
            abort_incomplete_multipart_upload: None,
            transitions: None,
            noncurrent_version_transitions: None,
        };

        let age_ns = step.get("days") * run.site(0).setup.day.as_nanos() as u64;
        run.with(|model, _| {
            model.tree(client.place).expiry_ns = Some(model.tree(client.place).expiry_ns.map_or(age_ns, |old| old.min(age_ns)))
        });

        let lifecycle_configuration = Some(BucketLifecycleConfiguration { rules: vec![rule] });
        let input = PutBucketLifecycleConfigurationInput { bucket: client.bucket.clone(), lifecycle_configuration, ..Default::default() };
        client
            .call(client.gateway.door.operations().put_bucket_lifecycle_configuration(request(input)))
            .await
            .map_err(|error| client.fail(&error))?;

        run.effect(client.place, Feature::Lifecycle);
        Ok(())
    })
    .await
}
