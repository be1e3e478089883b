//! Settings that are stored in the metadata. They work in a single process too, and the leader applies them.

use super::LocalNode;
use anyhow::{anyhow, bail, ensure};
use holdfast_meta_client::MetaError;
use holdfast_meta_server::Service;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_client::Upkeep;
use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::meta::{CodeChange, Command, Reply};
use serde::{Deserialize, Serialize};

/// Each is idempotent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Setting {
    /// In percent.
    RepairShare(u8),
    BucketCode {
        bucket: String,
        code: Code,
    },
}

impl Setting {
    /// Runs on the leader. Returns a sentence for the operator.
    pub(super) async fn apply(self, r: &LocalNode) -> anyhow::Result<String> {
        let leading = r.mode.leading().map_err(anyhow::Error::msg)?;
        let (service, repair) = (leading.service, leading.repair);
        service.confirm().await?;
        ensure!(service.format_level()? >= FormatLevel::V3, "this needs format level 3; run `holdfast admin upgrade` first");
        let (bucket, code) = match self {
            Setting::BucketCode { bucket, code } => (bucket, code),
            Setting::RepairShare(percent) => {
                propose(&service, Command::SetRepairShare(percent)).await?;
                repair.follow_share();
                return Ok(format!("repair takes {percent} % of the time of a device that clients saturate"));
            }
        };
        ensure!(r.storage.store.is_none(), "the S3 store provides the redundancy, so a bucket's code cannot change");
        let osds = leading.objects.standing().iter().filter(|osd| !osd.leaving).count();
        code.to_string().parse::<Code>().and_then(|code| code.carried_by(osds)).map_err(anyhow::Error::msg)?;
        // Names with a leading dot are the cluster's own buckets.
        let found = service.all_buckets()?.into_iter().find(|found| found.name == bucket && !bucket.starts_with('.'));
        let id = found.ok_or_else(|| anyhow!("there is no bucket {bucket}"))?.id;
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
        Ok(format!("the bucket {bucket} has the code {code}; its data is re-encoded in the background (see holdfast fs list)"))
    }
}

async fn propose(service: &Service, command: Command) -> anyhow::Result<()> {
    match service.propose(command).await {
        Ok(Reply::Error(e)) => Err(e.into()),
        Ok(_) => Ok(()),
        Err(e @ (MetaError::NotLeader | MetaError::OutcomeUnknown(_))) => bail!("{e}; run the command again"),
        Err(e) => Err(e.into()),
    }
}
