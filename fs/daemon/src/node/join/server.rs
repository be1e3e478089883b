//! The join service. Any node serves it: the leader checks the token, and the asked node signs the certificate.

use super::{Admitted, EnrollRequest, Enrollment, NewNode};
use crate::storage::files::unseal;
use crate::storage::store;
use crate::unary::{Document, Method, Unary};
use futures::StreamExt;
use holdfast_fs_node::{Error, Join, Member, Node};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::level::CurrentLevel;
use holdfast_objstore_host::layout::Backends;
use holdfast_objstore_proto::cluster::{Roles, TokenId, TokenKind};
use holdfast_objstore_rpc::Peer;
use holdfast_objstore_rpc::pki::{self, Authority};
use holdfast_objstore_rpc::seal::SealingKey;
use holdfast_objstore_rpc::tls::GrpcStream;
use holdfast_objstore_rpc::token::Secret;
use sha2::{Digest, Sha256};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::transport::server::{Connected, Server};

/// Callers are unauthenticated, so each connection gets one small request at a time.
const WINDOW_BYTES: u32 = 64 << 10;

pub async fn serve(
    streams: mpsc::Receiver<GrpcStream>,
    node: Arc<Node>,
    level: CurrentLevel,
    sealing: SealingKey,
    backends: Backends,
    store: Option<store::Address>,
) {
    let incoming = ReceiverStream::new(streams).map(|stream| io::Result::Ok(Connection(stream)));
    let mut server = Server::builder().max_concurrent_streams(1).initial_connection_window_size(WINDOW_BYTES);
    if let Err(e) =
        server.add_service(Unary(Arc::new(JoinService { node, level, sealing, backends, store }))).serve_with_incoming(incoming).await
    {
        tracing::error!("the join service stopped: {e}");
    }
}

pub(super) struct JoinService {
    node: Arc<Node>,
    level: CurrentLevel,
    sealing: SealingKey,
    backends: Backends,
    store: Option<store::Address>,
}

impl Method for JoinService {
    const SERVICE: &'static str = "holdfast.cluster.v1.Join";
    const PATH: &'static str = "/holdfast.cluster.v1.Join/Enroll";
    type Request = EnrollRequest;
    type Reply = Document;

    fn handle(&self, request: EnrollRequest) -> BoxFuture<'_, Result<Document, Status>> {
        Box::pin(async move {
            match self.enroll(request).await {
                Ok(json) => Ok(Document { json }),
                Err(e) if matches!(e.downcast_ref(), Some(Error::NotLeader | Error::Unavailable(_))) => {
                    Err(Status::unavailable(e.to_string()))
                }
                Err(e) => Err(Status::permission_denied(e.to_string())),
            }
        })
    }
}

impl JoinService {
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
            (None, Some(TokenKind::Scoped { .. })) => Peer::Scoped(token),
            (None, Some(TokenKind::Node) | None) => anyhow::bail!("the token is unknown to this cluster or was revoked"),
        };
        let certificate = unseal::<Authority>(&self.sealing, &secrets.authority)?.issue(peer, &request.public_key)?;
        let keys = unseal(&self.sealing, &secrets.s3_keys)?;
        let node = admission.map(|admission| Admitted { admission, keys, sealing: self.sealing.clone(), format_level });
        Ok(serde_json::to_string(&Enrollment { certificate, node, store: self.store.clone(), scoped: matches!(peer, Peer::Scoped(_)) })?)
    }
}

/// Adds the trait that tonic requires of a stream.
struct Connection(GrpcStream);

impl Connected for Connection {
    type ConnectInfo = ();
    fn connect_info(&self) {}
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, buf)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
