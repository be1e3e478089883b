//! Raising the format level of a running process.

use super::OsdSet;
use crate::data::Running;
use holdfast_fs_node::LevelStep;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_host::layout::Layout;
use holdfast_objstore_host::upgrade;
use std::sync::Arc;

impl Running {
    /// Raises the cluster to the newest level and returns the previous level. Call it on the data thread.
    pub async fn upgrade(&self) -> anyhow::Result<FormatLevel> {
        if let Some(member) = self.member() {
            return Ok(member.node.upgrade().await?);
        }
        let _no_osd_changes = self.osds.change.lock().await;
        let (previous, osds) = (self.layout.level.get(), self.osds.clone());
        tokio::task::spawn_blocking(move || upgrade::commit_newest(osds.disk(), &osds.layout(), |change| osds.edit_level(change)))
            .await??;
        self.leading().map_err(anyhow::Error::msg)?.service.raise_format_level(FormatLevel::NEWEST).await?;
        Ok(previous)
    }
}

impl OsdSet {
    /// This node's part in the upgrade of a networked cluster.
    pub(crate) async fn take_level_step(self: Arc<Self>, step: LevelStep, level: FormatLevel) -> anyhow::Result<()> {
        if self.layout().committed_level >= level {
            return Ok(());
        }
        let _no_osd_changes = self.change.lock().await;
        let osds = self.clone();
        let taken = tokio::task::spawn_blocking(move || match step {
            LevelStep::Check => upgrade::check(osds.disk(), &osds.layout()),
            LevelStep::Announce => upgrade::announce(osds.disk(), level, |change| osds.edit_level(change)),
            LevelStep::Commit => upgrade::commit(level, |change| osds.edit_level(change)),
        });
        taken.await?
    }

    fn edit_level(&self, change: &dyn Fn(&mut Layout)) -> anyhow::Result<Layout> {
        self.rewrite(|layout| {
            change(layout);
            Ok(layout.clone())
        })
    }
}
