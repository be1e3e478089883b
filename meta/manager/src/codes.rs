//! Keeps the codes that nobody chose in line with the layout: the default code, and the code of `home`.
//!
//! Only joins, drains and removals change the layout. An outage does not, so a bucket that is created meanwhile is no weaker.

use crate::manager::Manager;
use crate::members::is_replaced;
use crate::protocol::{Error, Result};
use crate::zones::by_zone;
use holdfast_meta_core::{AutomaticHome, automatic_codes, automatic_home, changeable_home_code, format_level};
use holdfast_meta_server::Service;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_client::{Site, Upkeep, default_code, tolerance};
use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::cluster::{ClusterMap, OsdState};
use holdfast_objstore_proto::meta::{CodeChange, Command, HOME, Reply};
use holdfast_objstore_proto::topology::Topology;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

/// A code fits if the stored data leaves one part in this many of its usable space free.
const SPARE_PARTS: u64 = 5;

/// The sites of the OSDs that the cluster is meant to have, whether they are up or not.
pub fn layout(map: &ClusterMap) -> Vec<Site> {
    let replaced: BTreeSet<_> = map.nodes.keys().filter(|id| is_replaced(map, **id)).collect();
    let staying = map.osds.values().filter(|osd| osd.state == OsdState::In && !replaced.contains(&osd.node));
    staying.filter_map(|osd| Some(Site { host: map.nodes.get(&osd.node)?.host_id, device: osd.device })).collect()
}

/// Records that nobody chose the founder's `code`. Call it before the first map is committed.
pub async fn begin_automatic_codes(service: &Service, code: Code) -> Result<()> {
    service.propose(Command::ChangeCodes(CodeChange::Begin(code))).await?;
    Ok(())
}

/// Like [`begin_automatic_codes`], for a standalone process that may have done it before.
pub async fn ensure_automatic_codes(service: &Service, code: Code) -> Result<()> {
    if service.read(|kv| automatic_codes(kv))?.default { Ok(()) } else { begin_automatic_codes(service, code).await }
}

/// Gives `home` the default `code` for new and stored data, if nobody chose its code, and if the default survives more and fits.
/// Returns whether it did. The caller then starts a scan.
pub async fn strengthen_home(service: &Service, objects: &dyn Upkeep, sites: &[Site], code: Code) -> Result<bool> {
    let Some(home) = service.read(automatic_home)?.filter(|home| home.code != code) else { return Ok(false) };
    let topology = objects.topology();
    let zones = by_zone(sites, &topology).unwrap_or_default();
    if service.read(|kv| format_level(kv))? < FormatLevel::V10 || !is_gain(home, code, [sites, &zones]) {
        return Ok(false);
    }

    let outside = |code| objects.outlook(code, topology.buckets.get(&home.id).copied(), &|_| true).shards_outside_class;
    let serving = objects.standing().iter().filter(|osd| osd.up && !osd.leaving).count();
    // No total is kept per bucket, so all data counts.
    let (stored, space) =
        (service.read(|kv| holdfast_meta_core::read::stats(kv))?.map_or(u64::MAX, |stats| stats.bytes), objects.space(code));
    let spare = space.total / SPARE_PARTS;
    if serving < sites.len() || outside(code) > outside(home.code) || space.free <= spare || stored > space.total - spare {
        return Ok(false);
    }

    if let Reply::Error(error) = service.propose(Command::ChangeCodes(CodeChange::Follow(code))).await? {
        return Err(error.into());
    }
    tracing::info!("the bucket home is re-encoded from {} to the default code {code}, because nobody chose its code", home.code);
    Ok(true)
}

/// Whether `code` survives more in one respect and less in none. After the first change the same is enough, so that a cluster which
/// grows disk by disk does not keep a code from halfway.
fn is_gain(home: AutomaticHome, code: Code, layouts: [&[Site]; 2]) -> bool {
    let survived = |code| layouts.map(|sites| tolerance(code, sites)).map(|of| [of.hosts, of.disks]).concat();
    let (old, new) = (survived(home.code), survived(code));
    code.m >= home.code.m && new.iter().zip(&old).all(|(new, old)| new >= old) && (home.has_followed || new != old)
}

/// `None` without OSDs, as on an S3 store.
fn code_for(map: &ClusterMap, topology: &Topology) -> Option<Code> {
    Some(layout(map)).filter(|sites| !sites.is_empty()).map(|sites| default_code(&by_zone(&sites, topology).unwrap_or(sites)))
}

impl Manager {
    fn is_default_automatic(&self) -> Result<bool> {
        Ok(self.store.service.read(|kv| automatic_codes(kv))?.default)
    }

    /// Part of a map update.
    pub(crate) fn adjust_default_code(&self, map: &mut ClusterMap) -> Result<()> {
        if self.is_default_automatic()? {
            map.code = code_for(map, &self.deps.objects.topology()).unwrap_or(map.code);
        }
        Ok(())
    }

    pub(crate) async fn adjust_home_code(&self) -> Result<()> {
        let (service, map) = (&self.store.service, self.store.map());
        let Some(home) = service.read(automatic_home)? else { return Ok(()) };
        let Some(code) = code_for(&map, &self.deps.objects.topology()).filter(|code| *code != home.code) else { return Ok(()) };

        if service.read(changeable_home_code)?.is_some() {
            service.propose(Command::ChangeCodes(CodeChange::Home(code))).await?;
        } else if self.deps.unconfirmed.load(Ordering::Acquire)
            || !strengthen_home(service, &*self.deps.objects, &layout(&map), code).await?
        {
            return Ok(());
        }
        if service.read(automatic_home)?.is_some_and(|home| home.has_followed) {
            self.deps.repair.look_at_all();
        }
        // Mounts read their bucket's code again with each new map.
        self.store.renew().await
    }

    pub(crate) async fn set_code(&self, code: Code) -> Result<String> {
        self.store.confirm().await?;
        code.carried_by(self.store.map().osds.values().filter(|osd| !osd.is_leaving()).count()).map_err(Error::Refused)?;
        if self.is_default_automatic()? {
            self.store.service.propose(Command::ChangeCodes(CodeChange::DefaultChosen)).await?;
        }
        let set = self.store.update(|map, _| {
            map.code = code;
            Ok(format!("new buckets use the code {code}; existing buckets keep theirs"))
        });
        set.await
    }

    /// Makes every mount read its bucket's code again. Not cancel-safe.
    pub async fn announce_codes(&self) -> Result<()> {
        self.store.renew().await
    }

    /// The codes that would not follow a smaller layout.
    pub(crate) fn fixed_codes(&self, map: &ClusterMap) -> Result<Vec<Code>> {
        let home_follows = self.store.service.read(changeable_home_code)?.is_some();
        let buckets = self.store.service.status().buckets.into_iter().filter(|(bucket, _)| !(home_follows && bucket.name == HOME));
        Ok(buckets.map(|(bucket, _)| bucket.code).chain((!self.is_default_automatic()?).then_some(map.code)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_proto::cluster::HostId;
    use holdfast_objstore_proto::{BucketId, DeviceId};

    #[test]
    fn home_follows_only_to_a_code_that_survives_more_and_nothing_less() {
        for (from, has_followed, to, hosts, disks, follows) in [
            ("1+0", false, "1+1", 2, 1, true),
            ("1+1", true, "1+2", 3, 1, true),
            ("1+2", false, "4+2", 1, 6, false),
            ("1+2", true, "4+2", 1, 6, true),
            ("1+2", true, "4+2", 3, 2, false),
            ("8+3", false, "4+2", 3, 4, false),
            ("1+2", true, "1+1", 2, 1, false),
        ] {
            let sites = Vec::from_iter((0..hosts * disks).map(|n: u32| Site { host: HostId(n / disks), device: DeviceId(n.into()) }));
            let home = AutomaticHome { id: BucketId(1), code: from.parse().unwrap(), has_followed };
            assert_eq!(is_gain(home, to.parse().unwrap(), [&sites, &[]]), follows, "{from} to {to} on {hosts}x{disks}");
        }
    }
}
