//! Settings that are stored in the metadata. They work in a single process too, and the leader applies them.

use super::LocalNode;
use super::call::{Leader, Need, call, internal_call};
use crate::api::{self, Kind, Result};
use holdfast_meta_client::MetaError;
use holdfast_meta_server::Service;
use holdfast_objstore_client::{Site, Upkeep, tolerance};
use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::meta::{Bucket, CodeChange, Command, Reply};
use std::sync::Arc;

async fn leading(node: &LocalNode) -> Result<Arc<holdfast_fs_node::Background>> {
    let leading = node.mode.leading()?;
    leading.service.confirm().await?;
    Ok(leading)
}

call!(api::SetRepairShareRequest, Leader, set_repair_share, |r| {
    api::require((1..=100).contains(&r.percent), "give a percentage from 1 to 100")?;
    Need::Full.setting(format!("set the repair share to {} %", r.percent))
});
async fn set_repair_share(r: api::SetRepairShareRequest, node: &LocalNode) -> Result<api::Outcome> {
    let leading = leading(node).await?;
    propose(&leading.service, Command::SetRepairShare(r.percent as u8)).await?;
    leading.repair.reload_share();
    Ok(api::Outcome { message: format!("repair takes {} % of the time of a device that clients saturate", r.percent) })
}

internal_call!(ChangeCode { bucket: String, code: Code, confirmed: bool } => protobuf api::SetBucketCodeReply, Leader, change_code);
async fn change_code(ChangeCode { bucket, code, confirmed }: ChangeCode, r: &LocalNode) -> Result<api::SetBucketCodeReply> {
    let leading = leading(r).await?;
    let (service, repair) = (leading.service.clone(), leading.repair.clone());

    if r.storage.store.is_some() {
        return Err("the S3 store provides the redundancy, so a bucket's code cannot change".into());
    }
    let osds: Vec<_> = leading.packs.objects.usage().into_iter().filter(|osd| !osd.leaving).collect();
    code.to_string().parse::<Code>().and_then(|code| code.carried_by(osds.len()))?;

    // Names with a leading dot are the cluster's own buckets.
    let found = service.all_buckets()?.into_iter().find(|found| found.name == bucket && !bucket.starts_with('.'));
    let Bucket { id, code: before, .. } = found.ok_or_else(|| Kind::NotFound.because(format!("there is no bucket {bucket}")))?;

    let space = Space { stored: service.status().stats.bytes, free: osds.iter().map(|osd| osd.space.free).sum() };
    let mut risks = risks(before, code, &r.mode.sites().0, space);
    risks.extend(super::topology::risks_of_code(&leading.packs.objects, id, before, code));
    if !confirmed && !risks.is_empty() {
        return Ok(api::SetBucketCodeReply { risks, message: String::new() });
    }

    let is_clone = service.is_clone(id)?;
    let manager = r.mode.member().and_then(|member| member.node.leader());
    // On its own task, so that the steps after the commit run even if the operator disconnects.
    let change = r.data.spawn(async move {
        propose(&service, Command::ChangeCodes(CodeChange::Bucket(id, code))).await?;
        repair.look_at_all();
        if let Some(leader) = manager {
            leader.manager.announce_codes().await?;
        }
        anyhow::Ok(())
    });
    change.await??;

    let mut said = format!("the bucket {bucket} has the code {code}; its data is re-encoded in the background (see holdfast bucket list)");
    if is_clone {
        said += "\nthe bucket is a clone: data that it shares with its source keeps the source's code while the source exists";
    }
    let default = r.mode.code();
    if r.mode.member().is_none() && code.m > default.m {
        said += &format!("\nnew buckets get the code {default}, which survives less; do not change --code of holdfast up");
    }
    Ok(api::SetBucketCodeReply { risks: Vec::new(), message: said })
}

#[derive(Clone, Copy)]
struct Space {
    /// The data bytes of all buckets. No total is kept per bucket.
    stored: u64,
    /// The free bytes of all OSDs.
    free: u64,
}

/// A sentence for each way in which a change of code could harm the operator.
fn risks(before: Code, after: Code, sites: &[Site], space: Space) -> Vec<String> {
    let (old, new) = (tolerance(before, sites), tolerance(after, sites));
    let survived = [("hosts", old.hosts, new.hosts), ("disks", old.disks, new.disks), ("OSDs", before.m.into(), after.m.into())];
    let weaker = survived.into_iter().filter(|(_, old, new)| new < old);
    let mut risks: Vec<String> = weaker.map(weakening).collect();
    let overhead = |code: Code| code.n() as f64 / f64::from(code.k);
    if space.stored as f64 * (overhead(after) - overhead(before)) > space.free as f64 * 0.9 {
        risks.push(format!(
            "the data would take {:.1} times its present space, which may fill the cluster",
            overhead(after) / overhead(before)
        ));
    }
    risks
}

pub(super) fn weakening<N: std::fmt::Display>((what, old, new): (&str, N, N)) -> String {
    format!("the number of lost {what} that the data survives would fall from {old} to {new}")
}

async fn propose(service: &Service, command: Command) -> anyhow::Result<()> {
    match service.propose(command).await {
        Ok(Reply::Error(e)) => Err(e.into()),
        Ok(_) => Ok(()),
        Err(e @ (MetaError::NotLeader | MetaError::OutcomeUnknown(_))) => {
            Err(Kind::Unavailable.because(format!("{e}; run the command again")).into())
        }
        Err(e) => Err(e.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_proto::DeviceId;
    use holdfast_objstore_proto::cluster::HostId;

    #[test]
    fn a_change_is_risky_if_the_data_survives_less_or_may_not_fit() {
        let sites: Vec<_> = (0..12u32).map(|n| Site { host: HostId(n / 4), device: DeviceId(n.into()) }).collect();
        for (before, after, stored, want) in [
            ("1+0", "4+2", 100, ""),
            ("1+2", "4+2", 9000, "lost hosts that the data survives would fall from 2 to 1"),
            ("4+2", "8+3", 100, "lost hosts that the data survives would fall from 1 to 0"),
            ("4+2", "1+2", 1000, "2.0 times its present space"),
        ] {
            let found = risks(before.parse().unwrap(), after.parse().unwrap(), &sites, Space { stored, free: 1000 });
            assert!(found.len() == usize::from(!want.is_empty()) && found.concat().contains(want), "{before} to {after}: {found:?}");
        }
    }
}
