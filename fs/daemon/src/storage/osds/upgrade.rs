//! Raising the format level of a running process.

use super::OsdSet;
use holdfast_fs_node::LevelStep;
use holdfast_meta_server::Service;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_host::layout::Layout;
use holdfast_objstore_host::upgrade;
use std::sync::Arc;

impl OsdSet {
    /// Raises a single process to the newest level: first the cluster files, then `metadata`. Returns the previous level.
    pub async fn upgrade(self: &Arc<Self>, metadata: &Service) -> anyhow::Result<FormatLevel> {
        let _no_osd_changes = self.change.lock().await;
        let (previous, osds) = (self.layout().level.get(), self.clone());
        tokio::task::spawn_blocking(move || upgrade::commit_newest(osds.disk(), &osds.layout(), |change| osds.edit_level(change)))
            .await??;
        metadata.raise_format_level(FormatLevel::NEWEST).await?;
        Ok(previous)
    }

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
