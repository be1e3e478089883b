//! The token of each mount. It admits one bucket, and is revoked in the background, so that unstaging works during an outage.
//!
//! Revoking a token ends its mount. A token is therefore revoked only if this machine created it and is sure that no mount uses it.

use super::Node;
use crate::cluster::MOUNT_TOKEN_PREFIX;
use crate::{Result, parse};
use holdfast_fs_daemon::api;
use std::convert::Infallible;
use std::time::Duration;
use tonic::{Code, Status};

const SWEEP_INTERVAL: Duration = Duration::from_secs(600);
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// A token's name has at most 128 bytes.
const NODE_BYTES_MAX: usize = 64;

impl Node {
    /// Its name is `csi:INSTANCE:DIGEST:NODE`, with the digest of the volume's id. The caller holds the volume's lock.
    pub(super) async fn create_token(&self, id: &str, bucket: &str, read_only: bool) -> Result<api::NewToken> {
        let name = format!("{}{}:{}", self.token_prefix(), parse::digest(id), self.node_in_tokens());
        let request = api::CreateClientTokenRequest { name, buckets: Some([bucket].into_iter().collect()), read_only, lifetime_ms: None };
        let mut admin = self.options.cluster.connect().await?;
        let created = async {
            if admin.find(api::GetBucketRequest { name: bucket.into() }).await?.is_none() {
                let deleted = format!("{bucket}{}", parse::DELETED_SUFFIX);
                return Err(Status::not_found(match admin.find(api::GetBucketRequest { name: deleted.clone() }).await {
                    Ok(Some(_)) => format!("the volume was deleted; `holdfast bucket rename {deleted} {bucket}` brings it back"),
                    _ => format!("there is no bucket {bucket}"),
                }));
            }
            admin.call(request).await
        };
        let created = created.await;
        // An earlier mount of the volume, or a failed one, leaves its token behind.
        self.has_unused_tokens.notify_one();
        created.map_err(|status| match status.code() {
            Code::PermissionDenied => {
                Status::permission_denied(format!("{}; give the volume a client token with nodeStageSecretRef", status.message()))
            }
            _ => status,
        })
    }

    pub(super) async fn revoke_unused_tokens(&self) -> Infallible {
        loop {
            let swept = tokio::time::timeout(SWEEP_INTERVAL, self.sweep()).await;
            let pause = match swept.unwrap_or_else(|_| Err(Status::deadline_exceeded("the cluster does not answer"))) {
                Ok(()) => SWEEP_INTERVAL,
                Err(status) => {
                    tracing::warn!("cannot revoke the tokens of ended mounts yet: {}", status.message());
                    RETRY_INTERVAL
                }
            };
            let _ = tokio::time::timeout(pause, self.has_unused_tokens.notified()).await;
        }
    }

    async fn sweep(&self) -> Result<()> {
        let (mut admin, prefix) = (self.options.cluster.connect().await?, self.token_prefix());
        let mut outcome = Ok(());
        for token in admin.call(api::ListTokensRequest {}).await?.tokens {
            let Some((digest, node)) = token.name.strip_prefix(&prefix).and_then(|rest| rest.split_once(':')) else { continue };
            // Machines that were cloned from one disk image have the same instance.
            if node == self.node_in_tokens()
                && digest.bytes().all(|byte| byte.is_ascii_hexdigit())
                && !self.may_use(digest, token.id).await?
            {
                // The session of a killed mount lasts until its lease ends, and must not delay the other tokens.
                outcome = outcome.and(admin.call(api::RevokeTokenRequest { id: token.id }).await.map(drop));
            }
        }
        outcome
    }

    /// The answer `false` is final, because each mount gets a new token.
    async fn may_use(&self, digest: &str, token: u64) -> Result<bool> {
        // The call that has created the token may not have recorded it yet.
        let _volume = self.volumes.lock(digest).await;
        let Some(staged) = self.records.read_by_digest(digest)?.filter(|staged| staged.token_id == Some(token)) else { return Ok(false) };
        Ok(self.mounter.inspect(&staged.volume_id).await?.is_running)
    }

    fn node_in_tokens(&self) -> &str {
        let node = &self.options.node_id;
        &node[..node.floor_char_boundary(NODE_BYTES_MAX)]
    }

    fn token_prefix(&self) -> String {
        format!("{MOUNT_TOKEN_PREFIX}{}:", self.records.instance)
    }
}
