//! Raising the format level of a running cluster.

use crate::data::Running;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_host::upgrade;

impl Running {
    /// Raises the cluster to the newest level and returns the previous level. Call it on the data thread.
    pub async fn upgrade(&self) -> anyhow::Result<FormatLevel> {
        let _no_osd_changes = self.osds.change.lock().await;
        let (previous, osds) = (self.layout.level.get(), self.osds.clone());
        let committing = tokio::task::spawn_blocking(move || {
            upgrade::commit_newest(osds.disk(), &osds.layout(), |change| {
                osds.rewrite(|layout| {
                    change(layout);
                    Ok(layout.clone())
                })
            })
        });
        committing.await??;
        self.leading().map_err(anyhow::Error::msg)?.service.raise_format_level(FormatLevel::NEWEST).await?;
        Ok(previous)
    }
}
