//! Answers SYNCFS. The request is the same for every cause, so /proc has to tell who sent it.
//!
//! | Caller | Waits | A loss counts as reported |
//! |---|---|---|
//! | syncfs(2) | Until all is durable | Yes |
//! | sync(2), which discards the error. An unmount, or a caller that this process cannot see | The same | No |
//! | Any other, such as a suspend or a remount | At most [`OTHERS_WAIT_MAX`] | No |

use super::{VfsAdapter, system_call};
use crate::filesystem::Context;
use holdfast_fs_vfs::{Error, Result};
use std::time::Duration;

const OTHERS_WAIT_MAX: Duration = Duration::from_secs(5);

/// Each has the number of a 32-bit program too. As a 64-bit call, that number syncs nothing.
const SYNC: [libc::c_long; 2] = [libc::SYS_sync, 36];
const SYNCFS: [libc::c_long; 2] = [libc::SYS_syncfs, if cfg!(target_arch = "x86_64") { 344 } else { 373 }];

impl VfsAdapter {
    pub(super) async fn syncfs(&self, context: Context) -> Result<()> {
        // The command's next step reports the losses.
        if self.announced.take(context) {
            return self.vfs.sync_keeping_errors().await;
        }

        match system_call::awaited_by(context.pid).await {
            Some(call) if SYNCFS.contains(&call) => self.vfs.syncfs_for(context.uid).await,
            Some(call) if !SYNC.contains(&call) => {
                // A task, because the write-back goes on.
                let vfs = self.vfs.clone();
                let sync = tokio::spawn(async move { vfs.sync_keeping_errors().await });
                if let Ok(Ok(synced)) = tokio::time::timeout(OTHERS_WAIT_MAX, sync).await { synced } else { Err(Error::Io) }
            }
            _ => self.vfs.sync_keeping_errors().await,
        }
    }
}
