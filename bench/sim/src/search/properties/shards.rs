//! Kept, for single shards: a stripe gets its parity, and a sound OSD deletes none of it. Repair would hide both faults from the audits.

use super::facts::working_disks;
use crate::Broken;
use crate::search::site::Site;
use holdfast_objstore_proto::OsdId;
use holdfast_objstore_proto::shard::{OsdRun, ShardKey, ShardService};
use std::collections::BTreeMap;

/// The sorted listing of each OSD at the last look. A restart may lose unflushed shards, so a listing is valid for one run.
#[derive(Default)]
pub struct Listings(BTreeMap<OsdId, (Option<OsdRun>, Vec<ShardKey>)>);

impl Listings {
    pub async fn check(&mut self, site: &Site) -> Result<(), Broken> {
        let mut before = std::mem::take(&mut self.0);
        for disk in working_disks(site).into_iter().filter(|disk| !site.hurt.borrow().contains(&(disk.host, disk.device))) {
            let Some(osd) = disk.state.as_ref().and_then(|state| state.osd.as_ref()) else { continue };
            let Ok(keys) = osd.list(None, usize::MAX).await else { continue };
            let earlier = before.remove(&disk.osd).filter(|(run, earlier)| *run == osd.run() && *earlier != keys);
            for key in earlier.into_iter().flat_map(|(_, earlier)| earlier).filter(|key| keys.binary_search(key).is_err()) {
                let Some(stripe) = site.background().and_then(|leader| leader.service.stripe(key.stripe).ok()?) else { continue };
                if stripe.osds.get(usize::from(key.shard)) == Some(&disk.osd) && stripe.missing >> key.shard & 1 == 0 {
                    return Err(("Kept", format!("{} has deleted shard {} of {stripe:?}", disk.osd, key.shard)));
                }
            }
            self.0.insert(disk.osd, (osd.run(), keys));
        }
        Ok(())
    }
}

/// While every OSD has been in service, no stripe has less parity than the codes in use. A full OSD is no excuse.
pub fn check_parity(site: &Site) -> Result<(), Broken> {
    let stripes = site.background().and_then(|leader| leader.service.stripes(None, usize::MAX).ok()).unwrap_or_default();
    let least = site.codes.borrow().iter().map(|code| code.m).min().unwrap_or(0);
    match stripes.iter().find(|stripe| !stripe.is_bare() && stripe.code.m < least) {
        Some(stripe) => Err(("Kept", format!("no OSD has failed, but {stripe:?} has fewer than {least} parity shards"))),
        None => Ok(()),
    }
}
