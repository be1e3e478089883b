//! The join service. Any node serves it: the leader checks the token, and the asked node signs the certificate.

use super::{Admitted, EnrollRequest, Enrollment, NewNode};
use crate::storage::files::{unseal, unseal_stored};
use crate::storage::sealing::SealingKeys;
use crate::storage::store;
use crate::unary::{self, Document};
use holdfast_fs_node::{Error, Join, Member, Node};
use holdfast_objstore_base::level::CurrentLevel;
use holdfast_objstore_host::layout::Backends;
use holdfast_objstore_proto::cluster::{Roles, TokenId, TokenKind};
use holdfast_objstore_rpc::Peer;
use holdfast_objstore_rpc::pki::{self, Authority};
use holdfast_objstore_rpc::token::Secret;
use prost::Message;
use sha2::{Digest, Sha256};
use std::sync::Arc;
use tonic::Status;

pub struct JoinService {
    pub node: Arc<Node>,
    pub level: CurrentLevel,
    pub sealing: SealingKeys,
    pub backends: Backends,
    pub store: Option<store::Address>,
}

impl JoinService {
    pub async fn answer(&self, request: &[u8]) -> Result<Vec<u8>, Status> {
        match self.enroll(unary::read(request)?).await {
            Ok(json) => Ok(Document { json }.encode_to_vec()),
            Err(e) if matches!(e.downcast_ref(), Some(Error::NotLeader | Error::Unavailable(_))) => Err(Status::unavailable(e.to_string())),
            Err(e) => Err(Status::permission_denied(e.to_string())),
        }
    }

    /// Returns the cluster's level, if the caller supports it.
    fn check_level(&self, newest: u32) -> anyhow::Result<u32> {
        let level = self.level.get();
        anyhow::ensure!(newest >= level.0, "the cluster is at format level {level}; install a newer version of Holdfast");
        Ok(level.0)
    }

    async fn enroll(&self, request: EnrollRequest) -> anyhow::Result<String> {
        let token = TokenId(request.token);
        self.check_level(request.format_level)?;
        let hash = Secret(request.secret.try_into().map_err(|_| anyhow::anyhow!("the token is malformed"))?).hash();
        pki::check_public_key(&request.public_key)?;

        let admission = match request.node {
            Some(NewNode { host, address, meta, osds, etcd, store }) => {
                // The token is not checked yet, so the reply must not name the backends.
                let same = self.backends == Backends { etcd, store };
                anyhow::ensure!(same, "the cluster has other backends; give every node the same --store and the same --etcd prefix");
                let (member, key) =
                    (Member { host, address, roles: Roles { meta, osd: osds > 0 } }, Sha256::digest(&request.public_key).into());
                Some(self.node.join(Join { token, hash, key, member, osds: u16::try_from(osds).unwrap_or(u16::MAX) }).await?)
            }
            None => self.node.check_client_token(token, hash).await.map(|()| None)?,
        };

        let secrets = self.node.secrets().await?;
        // The leader may have held the request back during an upgrade. Its replies have brought the level up to date.
        let format_level = Some(self.check_level(request.format_level)?);
        // They have done the same for the map.
        let peer = match (&admission, self.node.client().map().tokens.get(&token).map(|entry| &entry.kind)) {
            (Some(admission), _) => Peer::Node(admission.node),
            (None, Some(TokenKind::Client)) => Peer::Client(token),
            (None, Some(TokenKind::Scoped { .. } | TokenKind::RootSquash { .. })) => Peer::Scoped(token),
            (None, Some(TokenKind::Node | TokenKind::Admin(_) | TokenKind::MountsOnly(_) | TokenKind::Replica(_)) | None) => {
                anyhow::bail!("the token is unknown to this cluster or was revoked")
            }
        };

        let authority: Authority = unseal(&self.sealing.current, &secrets.authority)?;
        let certificate = authority.issue(peer, &request.public_key)?;
        let keys = unseal_stored(&self.sealing, &secrets.s3_keys)?;
        let authority = self.sealing.is_rotated().then_some(authority);
        let node = admission.map(|admission| Admitted { admission, keys, sealing: self.sealing.clone(), authority, format_level });
        Ok(serde_json::to_string(&Enrollment { certificate, node, store: self.store.clone(), scoped: matches!(peer, Peer::Scoped(_)) })?)
    }
}
