//! Keeps the codes that nobody chose in line with the layout: the default code, and the code of `home` while it is empty.
//!
//! Only joins, drains and removals change the layout. An outage does not, so a bucket that is created meanwhile is no weaker.

use crate::manager::Manager;
use crate::members::is_replaced;
use crate::protocol::{Error, Result};
use crate::zones::by_zone;
use holdfast_meta_core::{automatic_codes, changeable_home_code, format_level};
use holdfast_meta_server::Service;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_client::{Site, default_code};
use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::cluster::{ClusterMap, OsdState};
use holdfast_objstore_proto::meta::{CodeChange, Command, HOME};
use holdfast_objstore_proto::topology::Topology;
use std::collections::BTreeSet;

/// The sites of the OSDs that the cluster is meant to have, whether they are up or not.
pub fn layout(map: &ClusterMap) -> Vec<Site> {
    let replaced: BTreeSet<_> = map.nodes.keys().filter(|id| is_replaced(map, **id)).collect();
    let staying = map.osds.values().filter(|osd| osd.state == OsdState::In && !replaced.contains(&osd.node));
    staying.filter_map(|osd| Some(Site { host: map.nodes.get(&osd.node)?.host_id, device: osd.device })).collect()
}

/// Records that nobody chose the founder's `code`. Call it before the first map is committed. It does nothing below format level 3.
pub async fn begin_automatic_codes(service: &Service, code: Code) -> Result<()> {
    if service.read(|kv| format_level(kv))? >= FormatLevel::V3 {
        service.propose(Command::ChangeCodes(CodeChange::Begin(code))).await?;
    }
    Ok(())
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
        let Some(current) = self.store.service.read(changeable_home_code)? else { return Ok(()) };
        let Some(code) = code_for(&self.store.map(), &self.deps.objects.topology()).filter(|code| *code != current) else { return Ok(()) };
        self.store.service.propose(Command::ChangeCodes(CodeChange::Home(code))).await?;
        // Mounts read their bucket's code again with each new map.
        self.store.renew().await
    }

    pub(crate) async fn set_code(&self, code: Code) -> Result<String> {
        self.store.confirm().await?;
        code.carried_by(self.store.map().osds.values().filter(|osd| !osd.is_leaving()).count()).map_err(Error::Refused)?;
        if code.needs_level_3() && self.store.service.read(|kv| format_level(kv))? < FormatLevel::V3 {
            return Err(Error::Refused("more than 16 data shards need format level 3: run `holdfast admin upgrade`".into()));
        }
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
