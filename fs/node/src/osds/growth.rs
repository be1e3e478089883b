//! Keeps the protection of the metadata, and the codes of a standalone process, in line with the disks and the buckets.
//!
//! The metadata gets one copy more than the best-protected bucket has parity shards, as far as the host has disks. The steps are:
//!
//! 1. The snapshots on the OSDs get a code that survives as much as that bucket.
//! 2. Once the other disks have space, the cluster file gets the number of copies. From then on a startup can do without the database.
//! 3. The log and the database get their copies, and snapshots begin.
//!
//! Each round looks at what is there, so a crash between the steps needs no recovery. The number of copies never falls.

use super::{OsdHost, Single};
use crate::{Background, Condition};
use holdfast_meta_manager::{ensure_automatic_codes, strengthen_home};
use holdfast_meta_server::LocalCopies;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_client::{Site, default_code, tolerance};
use holdfast_objstore_host::layout::{Layout, Standing};
use holdfast_objstore_proto::Code;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

pub const LOOK_EVERY: Duration = Duration::from_secs(2);

/// A second disk alone changes no code. It may be meant to replace the first, which could not be drained under 1+1.
const AUTOMATIC_DISKS_MIN: usize = 3;

/// The OSDs that the cluster is meant to have.
pub struct Pool {
    pub default: Code,
    pub osds: usize,
    /// Fewer than `osds` while the disks of some are not known.
    pub sites: Vec<Site>,
}

impl Single {
    pub fn pool(&self) -> Pool {
        let osds = self.osds.layout().places.iter().filter(|place| place.life.state == Standing::In).count();
        let sites = self.taking().into_iter().map(|(_, device)| Site { host: Default::default(), device }).collect();
        Pool { default: self.background.packs.code(), osds, sites }
    }

    /// Gives new buckets and `home` the default code of the disks, unless the cluster was started with a code.
    pub async fn follow_disks(&self, host: &dyn OsdHost) -> anyhow::Result<()> {
        let Ok(_no_change) = self.osds.change.try_lock() else { return Ok(()) };
        let (layout, Pool { default, osds, sites }) = (self.osds.layout(), self.pool());
        if !layout.automatic_code || osds == 0 || self.unconfirmed.load(Ordering::Acquire) {
            return Ok(());
        }

        let has_disks = sites.len() == osds && BTreeSet::from_iter(sites.iter().map(|site| site.device)).len() >= AUTOMATIC_DISKS_MIN;
        let code = match has_disks {
            true => default_code(&sites),
            false if default.n() > osds && layout.has_grown() => Code::default_for(osds),
            false => return Ok(()),
        };

        let Background { service, packs, repair, .. } = &*self.background;
        if code != default {
            ensure_automatic_codes(service, default).await?;
            host.rewrite(Box::new(move |layout: &mut Layout| layout.set_code(code))).await?;
            packs.set_code(code);
            tracing::info!("new buckets get the code {code}, the default for {osds} OSDs");
        }
        if has_disks && strengthen_home(service, &*packs.objects, &sites, code).await? {
            repair.look_at_all();
        }
        Ok(())
    }
}

/// One round, in a single process or on the leader.
pub async fn protect_metadata(host: &dyn OsdHost, leading: &Background, pool: &Pool) -> anyhow::Result<()> {
    leading.packs.set_code(pool.default);
    let (service, copies) = (&leading.service, leading.service.local_copies());
    if pool.osds == 0 || copies.log.len() < 2 && copies.snapshots.is_none() {
        return Ok(());
    }

    let Ok(_no_change) = host.table().change.try_lock() else { return Ok(()) };
    let layout = host.table().layout();
    let buckets = service.all_buckets()?.into_iter().filter(|bucket| copies.snapshots.is_none_or(|own| own.id != bucket.id));
    let codes: BTreeSet<Code> = buckets.map(|bucket| bucket.code).chain([pool.default]).collect();
    let needed = codes.iter().map(|code| code.m).max().unwrap_or(0);

    let code = snapshot_code(&codes, needed.max(layout.metadata_parity()), pool);
    service.begin_snapshots_in(code);
    // With several voters, the snapshots that are left only must not keep a drain from ending.
    let is_used = !layout.is_replicated() || layout.backends.etcd.is_some();
    if let Some(bucket) = copies.snapshots.filter(|own| own.code.n() > pool.osds || is_used && is_stronger(code, own.code, pool)) {
        service.reencode_snapshots(bucket, code).await?;
        leading.repair.look_at_all();
        tracing::info!("the snapshots of the metadata are re-encoded from {} to {code}", bucket.code);
    }

    if !is_mirrored(&layout, &copies) {
        return Ok(());
    }
    if layout.metadata_parity() < reachable(needed, &copies) && layout.level.allows(FormatLevel::V10) {
        raise(host, &copies, needed).await?;
    }

    let layout = host.table().layout();
    host.roots().raise_parity(layout.metadata_parity());
    if lacks_log_copies(&layout, &copies) || !copies.makes_snapshots && layout.metadata_parity() > 0 {
        host.log_follows(&layout, Vec::new()).await;
    }
    if layout.metadata_parity() > 0 && service.allow_snapshots().await? {
        service.make_snapshots(leading.packs.clone(), host.roots().clone(), code);
    }
    Ok(())
}

/// A copy on a full disk would make the metadata refuse new files.
async fn raise(host: &dyn OsdHost, copies: &LocalCopies, parity: u8) -> anyhow::Result<()> {
    let spares = copies.log.iter().filter(|disk| disk.role == "spare").filter_map(|disk| disk.dir.ancestors().nth(2));
    let lacking = (usize::from(parity) + 1).saturating_sub(log_copies(copies));
    let has_space = host.fits_metadata(spares.take(lacking).map(Into::into).collect()).await;
    anyhow::ensure!(has_space, "the other disks have no space for a copy of the metadata");

    host.rewrite(Box::new(move |layout: &mut Layout| layout.raise_metadata_parity(parity))).await?;
    tracing::info!("the metadata gets {} copies, because a bucket survives the loss of {parity} OSDs", parity + 1);
    Ok(())
}

/// The default code if no bucket survives more. Otherwise whole copies, which survive the most on any layout.
fn snapshot_code(codes: &BTreeSet<Code>, parity: u8, pool: &Pool) -> Code {
    let disks = |code: &Code| tolerance(*code, &pool.sites).disks;
    let is_best = pool.sites.len() < pool.osds || codes.iter().map(disks).max() <= Some(disks(&pool.default));
    match is_best && pool.default.m >= parity && pool.default.n() <= pool.osds {
        true => pool.default,
        false => Code::new(1, usize::from(parity).min(pool.osds - 1) as u8),
    }
}

fn is_stronger(new: Code, old: Code, pool: &Pool) -> bool {
    let [gained, had] = [new, old].map(|code| tolerance(code, &pool.sites));
    new.m > old.m || new.m == old.m && pool.sites.len() == pool.osds && (gained.hosts, gained.disks) > (had.hosts, had.disks)
}

/// Whether the disks of this host are what protects the metadata, and there are several.
fn is_mirrored(layout: &Layout, copies: &LocalCopies) -> bool {
    !layout.is_replicated() && layout.backends.is_embedded() && copies.log.len() > 1
}

/// As much of `parity` as the disks allow.
fn reachable(parity: u8, copies: &LocalCopies) -> u8 {
    usize::from(parity).min(copies.log.len().saturating_sub(1)) as u8
}

fn log_copies(copies: &LocalCopies) -> usize {
    copies.log.iter().filter(|disk| disk.role == "copy").count()
}

/// Whether the log has yet to learn the number in the cluster file. A copy that is lost or being filled has its own condition.
fn lacks_log_copies(layout: &Layout, copies: &LocalCopies) -> bool {
    let is_settled = copies.log.iter().all(|disk| matches!(disk.role, "copy" | "spare"));
    layout.has_grown() && is_settled && log_copies(copies) <= usize::from(reachable(layout.metadata_parity(), copies))
}

/// The condition of metadata that has fewer copies than `codes` need and the disks allow.
pub fn metadata_risk(layout: &Layout, copies: &LocalCopies, codes: impl Iterator<Item = Code>) -> Option<Condition> {
    let needed = reachable(codes.map(|code| code.m).max()?, copies);
    if needed == 0 || !is_mirrored(layout, copies) {
        return None;
    }

    let step = match layout.metadata_parity() < needed {
        true if !layout.level.allows(FormatLevel::V10) => "next step: run `holdfast admin upgrade`",
        true => "they are made once the other disks have space for them",
        false if lacks_log_copies(layout, copies) || !copies.makes_snapshots => "they are being made",
        false if copies.snapshots.is_some_and(|own| own.code.m < needed) => "its snapshots are about to be re-encoded",
        false => return None,
    };
    Some(Condition::MetadataUnderprotected(usize::from(needed) + 1, step))
}

/// The disk failures that mirrored metadata survives. A restart needs a copy of the log, a majority of the disks, and a snapshot.
pub fn disk_tolerance(layout: &Layout, copies: &LocalCopies) -> u32 {
    if !copies.makes_snapshots || layout.is_replicated() {
        return 0;
    }

    let working = copies.log.iter().filter(|disk| disk.role != "lost").count();
    let planned = working.saturating_sub(copies.log.len() / 2 + 1).min(layout.metadata_parity().into());
    let reached = match copies.snapshots {
        _ if !layout.has_grown() => usize::MAX,
        _ if !copies.is_covered => 0,
        Some(own) if own.is_reencoding => 0,
        own => own.map_or(usize::MAX, |own| own.code.m.into()).min(log_copies(copies).saturating_sub(1)),
    };
    planned.min(reached) as u32
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_proto::DeviceId;

    #[test]
    fn snapshots_survive_as_much_as_the_best_bucket_and_fit_the_osds() {
        for (default, bucket, parity, osds, disks, want) in [
            ("4+2", "2+1", 2, 6, 6, "4+2"),
            ("1+0", "4+2", 2, 6, 6, "1+2"),
            ("4+2", "1+1", 2, 2, 2, "1+1"),
            ("4+2", "1+2", 2, 6, 3, "1+2"),
            ("2+1", "2+1", 2, 6, 6, "1+2"),
        ] {
            let sites = (0..osds as u64).map(|osd| Site { host: Default::default(), device: DeviceId(osd % disks) }).collect();
            let pool = Pool { default: default.parse().unwrap(), osds, sites };
            let codes = BTreeSet::from([pool.default, bucket.parse().unwrap()]);
            assert_eq!(snapshot_code(&codes, parity, &pool).to_string(), want, "{default} and {bucket} on {disks} disks");
        }
    }
}
