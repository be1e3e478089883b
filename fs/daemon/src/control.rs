//! What the control channel shows of a running cluster.

use super::data::Running;
use super::debt::{Debt, Fullness};
use super::health::health;
use super::images::{self, Images};
use super::mirrors;
use super::osds::{Change, settle};
use super::snapshots;
use crate::admin::proto::OsdRequest;
use crate::admin::server::Control;
use holdfast_meta_client::MetaError;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_client::Objects;
use holdfast_objstore_host::device;
use holdfast_objstore_proto::meta::{Command, Owner, Shape};
use holdfast_objstore_proto::shard::OsdSpace;
use holdfast_objstore_proto::{Code, DeviceId, OsdId};
use holdfast_objstore_repair::Depth;
use prometheus_client::encoding::text;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub struct Cluster {
    running: Arc<Running>,
    s3: Option<SocketAddr>,
    images: Arc<Images>,
}

impl Cluster {
    pub fn new(running: Arc<Running>, s3: Option<SocketAddr>) -> Self {
        Self { running, s3, images: Arc::default() }
    }
}

impl Cluster {
    /// What `status` says first, as gauges of this moment.
    fn state(&self) -> Registry {
        let (r, mut registry) = (&self.running, Registry::with_prefix("holdfast"));
        let usable = r.objects.space(r.layout.code);
        let mut register = |name, help, value: u64| {
            let gauge: Gauge = Gauge::default();
            gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
            registry.register(name, help, gauge);
        };
        let health = match health(r, &r.service.status()).0 {
            "ok" => 0,
            "degraded" => 1,
            _ => 2,
        };
        register("health", "0: ok, 1: degraded, 2: failed; status says why", health);
        register("space_usable_bytes", "Room for data in the cluster's code", usable.total);
        register("space_usable_free_bytes", "Of that, what is free", usable.free);
        registry
    }
}

impl Control for Cluster {
    fn status(&self) -> Value {
        let r = &self.running;
        let meta = r.service.status();
        let (health, reasons) = health(r, &meta);
        let taking: Vec<(OsdId, DeviceId)> =
            r.osds.list().iter().filter(|o| o.failure().is_none() && !o.leaving()).filter_map(|o| Some((o.id, o.device()?))).collect();
        let codes: Vec<Code> = meta.buckets.iter().filter(|(_, used)| *used).map(|(b, _)| b.code).chain([r.layout.code]).collect();
        let usable = r.objects.space(r.layout.code);
        let (mut total, mut used, mut live, mut allocated) = (0, 0, 0, 0);
        let settled = r.repair.progress().settled();
        let osds: Vec<Value> = r
            .osds
            .list()
            .iter()
            .map(|o| {
                // What is at its place now may be another's.
                let s = if o.failure().is_none() { o.space() } else { OsdSpace::default() };
                total += s.total;
                used += s.used;
                live += s.live;
let on_disk = o.allocated_bytes();
allocated += on_disk;
                let harm = r.repair.harm(o.id);
                let (state, why) = match (o.failure(), r.damage(o)) {
                    (Some(why), _) => (if o.was_open() { "failed" } else { "lost" }, Some(why)),
                    (None, Some(what)) => (if o.rebuilding() { "rebuilding" } else { "damaged" }, Some(what)),
                    (None, None) if o.draining() && settled => ("drained", Some("no stripe needs it: it may be removed".to_string())),
                    (None, None) if o.draining() => ("draining", Some("its shards are being moved to the others".to_string())),
                    (None, None) => match o.slow() {
                        Some(took) => ("slow", Some(format!("a call has taken {} s and is not answered", took.as_secs()))),
                        None => ("up", None),
                    },
                };
                json!({ "id": o.id.to_string(), "path": o.path, "state": state, "why": why, "used": s.used, "live": s.live, "free": s.free, "total": s.total, "debt": s.debt,
                        "allocated": on_disk, "domain": o.device().map(|d| d.0), "corrupt_met": harm.corrupt, "missing_met": harm.missing })
            })
            .collect();
        let sessions: Vec<Value> = meta
            .sessions
            .iter()
            .map(|s| json!({ "id": s.id.to_string(), "client": s.client, "epoch": s.epoch.0, "caching": s.caching, "grants": s.grants, "open": s.open }))
            .collect();
        let mounted = |name: &[u8]| r.mount.as_ref().filter(|m| m.bucket.as_bytes() == name).map(|m| m.point.display().to_string());
        let buckets: Vec<Value> = meta
            .buckets
            .iter()
            .map(|(b, used)| {
                let shape = if b.shape == Shape::Tree { "tree" } else { "flat" };
                json!({ "name": String::from_utf8_lossy(&b.name), "code": b.code.to_string(), "shape": shape, "empty": !used, "mount": mounted(&b.name) })
            })
            .collect();
        let full = Fullness::of(usable.free, usable.total, r.service.tight());
        json!({
            "health": health,
            "reasons": reasons,
            "warnings": full.warning(usable.free).into_iter().chain(r.stale()).chain(r.harmed()).chain(meta.notes.clone()).collect::<Vec<_>>(),
            "notes": device::notes(&taking, &codes),
            "debt": Debt::of(r, &meta),
            "address": self.s3.map(|a| format!("http://{a}")),
            "cluster": format!("{:032x}", r.layout.cluster),
            "code": r.layout.code.to_string(),
            "version": env!("CARGO_PKG_VERSION"),
            "format_level": r.layout.level.get().0,
            "newest_format_level": FormatLevel::NEWEST.0,
            "pid": std::process::id(),
            "memory_bytes": r.shares.memory,
            "mounts": r.mount.iter().map(|m| m.point.display().to_string()).collect::<Vec<_>>(),
            "mount": r.mount.as_ref().map(|m| json!({ "point": m.point, "binding": m.binding, "transport": m.transport })),
            "osds": osds,
            "buckets": buckets,
            "space": { "total": total, "used": used, "live": live, "allocated": allocated, "capacity": r.layout.capacity,
                       "usable_total": usable.total, "usable_used": usable.used, "usable_free": usable.free, "state": full },
            "sessions": sessions,
            "metadata": { "applied": meta.applied, "inodes": meta.stats.inodes, "stripes": meta.stats.stripes, "missing": meta.missing, "orphans_queued": meta.orphans_queued,
                          "packs": super::packs::status(&meta),
                          "checkpoints": meta.checkpoints, "recalls": meta.recalls, "evictions": meta.evictions, "log": mirrors::shown(&meta.mirrors),
                          "path": r.osds.layout().meta_dir(), "copies": meta.state_copies.iter().map(|(dir, whole)| json!({ "path": dir, "whole": whole })).collect::<Vec<_>>(),
                          "snapshot": meta.snapshot.as_ref().map(snapshots::shown), "rebuilt": r.rebuilt },
            "repair": r.repair.progress(),
            "scrub": r.repair.scrub_status(),
            "reconcile": r.reconciler.progress(),
            "io_engine": r.io_engine,
            "codec_kernel": holdfast_objstore_ec::kernel_name(),
        })
    }

    fn sync(&self, mount: String) -> BoxFuture<'static, Result<(), String>> {
        let r = self.running.clone();
        Box::pin(async move {
            let (Some(vfs), Some(m)) = (r.vfs.clone(), r.mount.as_ref()) else { return Err("this process has no mount".into()) };
            let same = mount.is_empty() || std::fs::canonicalize(&m.point).is_ok_and(|p| p == Path::new(&mount));
            if !same {
                return Err(format!("{mount} is not a mount of this process"));
            }
            // On the data thread: this one must stay free.
            let drained = r.data.spawn(async move { vfs.sync_all().await }).await;
            drained.map_err(|e| format!("the data thread ended: {e}"))?.map_err(|e| format!("something could not be written: {e}"))
        })
    }

    fn drop_caches(&self) -> BoxFuture<'static, Result<(), String>> {
        self.running.objects.drop_caches();
        Box::pin(std::future::ready(Ok(())))
    }

    fn create_bucket(&self, name: String, code: String) -> BoxFuture<'static, Result<(), String>> {
        let r = self.running.clone();
        Box::pin(async move {
            check_name(&name)?;
            let code: Code = if code.is_empty() { r.layout.code } else { code.parse()? };
            code.carried_by(r.objects.osds().len())?;
            // SAFETY: these calls only read the process's ids.
            let owner = unsafe { Owner { uid: libc::geteuid(), gid: libc::getegid() } };
            let told = name.clone();
            r.run(Command::CreateBucket { name: name.into(), shape: Shape::Tree, code, owner, mode: 0o755 }).await.map_err(|e| match e {
                MetaError::BucketExists => format!("the bucket {told} is already there"),
                other => format!("the bucket {told} could not be made: {other}"),
            })
        })
    }

    fn delete_bucket(&self, name: String) -> BoxFuture<'static, Result<(), String>> {
        let r = self.running.clone();
        Box::pin(async move {
            r.run(Command::DeleteBucket { name: name.clone().into() }).await.map_err(|e| match e {
                MetaError::NoSuchBucket => format!("there is no bucket {name}"),
                MetaError::BucketInUse => match r.mount.as_ref().filter(|m| m.bucket == name) {
                    Some(m) => format!("the bucket {name} is mounted on {}", m.point.display()),
                    None => format!("the bucket {name} is in use"),
                },
                MetaError::BucketNotEmpty => format!("the bucket {name} is not empty: delete what is in it first, open uploads too"),
                other => format!("the bucket {name} could not be deleted: {other}"),
            })
        })
    }

    fn osd(&self, request: OsdRequest) -> BoxFuture<'static, Result<String, String>> {
        let r = self.running.clone();
        Box::pin(async move {
            let id = u16::try_from(request.osd).map(OsdId).map_err(|_| format!("there is no osd.{}", request.osd))?;
            let (named, mount) = (PathBuf::from(&request.dir), r.mount.as_ref().map(|m| m.point.clone()));
            let dir = match request.dir.is_empty() {
                true => None,
                false => {
                    let settled = tokio::task::spawn_blocking(move || settle(&named, mount.as_deref())).await;
                    Some(settled.map_err(|e| e.to_string())?.map_err(|e| format!("{e:#}"))?)
                }
            };
            let change = match (request.action.as_str(), dir) {
                ("replace", dir) => Change::Replace(id, dir, request.format),
                ("add", Some(dir)) => Change::Add(dir, request.format),
                ("drain", None) => Change::Drain(id, true),
                ("undrain", None) => Change::Drain(id, false),
                ("remove", None) => Change::Remove(id),
                (other, _) => return Err(format!("{other} is nothing that can be done with an OSD")),
            };
            // On the data thread: OSDs are opened where they are served.
            let changing = r.clone();
            let changed = r.data.spawn(async move { changing.change_osds(change).await }).await;
            changed.map_err(|e| format!("the data thread ended: {e}"))?.map_err(|e| format!("{e:#}"))
        })
    }

    fn scrub(&self, deep: bool) {
        self.running.repair.scrub(if deep { Depth::Deep } else { Depth::Light });
    }

    fn meta(&self, action: String, id: u64) -> BoxFuture<'static, images::Answer> {
        let (images, running) = (self.images.clone(), self.running.clone());
        Box::pin(async move { images.ask(&running, &action, id).await })
    }

    fn metrics(&self) -> String {
        let (r, mut text) = (&self.running, String::new());
        // Who only reads metrics sees what `status` shows at this moment.
        r.repair.measure();
        r.debt.measure(r);
        // Those of the OSDs there are now: nothing can be taken out of a registry.
        let mut encoded =
            text::encode_registry(&mut text, &r.registry.lock()).and_then(|()| text::encode_registry(&mut text, &self.state()));
        for registry in r.osds.list().iter().map(|o| o.metrics()) {
            encoded = encoded.and_then(|()| text::encode_registry(&mut text, &registry));
        }
        match encoded.and_then(|()| text::encode_eof(&mut text)) {
            Ok(()) => text,
            Err(e) => format!("# metrics could not be written: {e}\n"),
        }
    }
}

/// A name that S3 clients can say too.
fn check_name(name: &str) -> Result<(), String> {
    let edge = |b: Option<u8>| b.is_some_and(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
    let inner = name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'.' || b == b'-');
    let bytes = name.as_bytes();
    if (3..=63).contains(&name.len()) && inner && edge(bytes.first().copied()) && edge(bytes.last().copied()) && !name.contains("..") {
        return Ok(());
    }
    Err(format!(
        "'{name}' is not a bucket's name: 3 to 63 lower-case letters, digits, dots and hyphens, with a letter or digit at both ends"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_names_are_those_that_s3_takes() {
        assert!(["abc", "a.b-c", "0xyz"].iter().all(|n| check_name(n).is_ok()));
        assert!(["ab", "Abc", "-abc", "abc.", "a..b", "a_b", "a/b", &"x".repeat(64)].iter().all(|n| check_name(n).is_err()));
    }
}
