//! The call that turns compression on and off, and its part of the status.

use super::LocalNode;
use super::call::{Leader, Need, call};
use super::status::document::Status;
use crate::api::{self, Kind, Result};
use holdfast_fs_node::Background;
use holdfast_objstore_client::Upkeep;
use holdfast_objstore_proto::topology::TopologyChange;

fn is_on(method: &str) -> Result<bool> {
    match &*method.trim().to_ascii_lowercase() {
        "zstd" => Ok(true),
        "off" => Ok(false),
        _ => Err(Kind::Invalid.because("the compression is zstd or off")),
    }
}

call!(api::SetCompressionRequest, Leader, set, |r| {
    is_on(&r.method)?;
    Need::Full.setting(format!("set the compression to {:?}", r.method))
});
async fn set(r: api::SetCompressionRequest, node: &LocalNode) -> Result<api::Outcome> {
    let (is_on, leading) = (is_on(&r.method)?, node.mode.leading()?);
    leading.service.confirm().await?;
    if is_on && node.storage.store.is_some() {
        return Err("OSDs do the compression, and this cluster keeps its data on an S3 store instead".into());
    }

    // Every change of the topology costs a scan of all stripes.
    let current = leading.service.topology().await?.compression;
    if current.turned(is_on) != current {
        super::topology::commit(node, leading.clone(), TopologyChange::Compress(is_on)).await?;
        node.storage.osds.apply_topology(leading.packs.objects.topology());
    }

    let message = if is_on { "new data is compressed with zstd" } else { "new data is not compressed" };
    Ok(api::Outcome { message: format!("{message}; stored data stays as it is") })
}

/// Adds the setting, and what each OSD saves.
pub(super) fn add_status(status: &mut Status, node: &LocalNode, leading: Option<&Background>) {
    let objects = leading.map_or_else(|| node.mode.objects(), |leading| leading.packs.objects.clone());
    status.more["compression"] = objects.topology().compression.name().into();

    for usage in objects.usage().into_iter().filter(|usage| usage.space.saved > 0) {
        let id = usage.osd.to_string();
        if let Some(shown) = status.osds.iter_mut().find(|shown| shown.id == id && shown.space.live > 0) {
            shown.space.saved = usage.space.saved;
        }
    }
}
