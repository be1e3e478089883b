//! Answers calls, and serves the local sockets. It runs on the main thread, so that a hung disk cannot silence it.

use super::access::Caller;
use super::control::Control;
use super::methods::{self, Process};
use super::{socket, v1};
use crate::api::{self, Rpc};
use crate::frontends::mount::table_entry;
use crate::unary::{self, HttpRequest, HttpResponse};
use futures::future::ready;
use futures::stream::{self, StreamExt};
use holdfast_objstore_base::BoxFuture;
use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UnixListener;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::transport::server::UdsConnectInfo;

/// Answers one call of an authenticated caller.
pub(super) async fn answer(process: Process, request: HttpRequest) -> HttpResponse {
    let (process, path) = (&process, &request.uri().path().to_owned());
    if methods::find(path).is_err() && ![v1::STATUS, v1::META].contains(&path.as_str()) {
        return unary::no_such_method();
    }
    // The mount helper must tell a wrong setting from an outage. The other services have one status code for all errors.
    let has_codes = path.starts_with(api::SERVICE_PATH) || path == crate::frontends::mount::added::MountCommand::PATH;
    let status = |e: api::Error| if has_codes { e.into() } else { tonic::Status::failed_precondition(e.message) };
    // Imports carry policies and lifecycle rules, and a replica sends the digests of a page.
    let is_large =
        [api::ImportKeyRequest::PATH, api::ImportBucketRequest::PATH, api::ReplicateRequest::PATH].contains(&request.uri().path());
    let bytes_max = if is_large { 1 << 20 } else { unary::REQUEST_BYTES_MAX };
    unary::answer_up_to(bytes_max, request, |message| Box::pin(async move { run(process, path, &message).await.map_err(status) })).await
}

async fn run(process: &Process, path: &str, message: &[u8]) -> api::Result<Vec<u8>> {
    match path {
        v1::STATUS => v1::status(process).await,
        v1::META => Box::pin(v1::meta(process, message)).await,
        _ => methods::find(path)?.answer(process, message.into()).await,
    }
}

/// Serves the sockets named after a canonical mount point and its device. An earlier mount may keep a name while it drains.
pub fn serve_mount(point: &Path, control: Arc<dyn Control>) -> impl Future<Output = anyhow::Result<()>> + use<> {
    let names = [Some(socket::mount_name(point)), table_entry(point).as_ref().map(socket::device_name)];
    let servers = Vec::from_iter(names.into_iter().flatten().map(|name| serve_name(name, control.clone())));
    async move { futures::future::try_join_all(servers).await.map(drop) }
}

fn serve_name(name: String, control: Arc<dyn Control>) -> impl Future<Output = anyhow::Result<()>> {
    let mut listener =
        socket::bind_by_name(&name).inspect_err(|e| tracing::warn!("`holdfast admin sync` cannot reach this mount yet: {e}"));
    async move {
        while listener.is_err() {
            tokio::time::sleep(Duration::from_millis(200)).await;
            listener = socket::bind_by_name(&name);
        }
        serve(None, listener.ok(), control).await
    }
}

/// Serves until it is dropped. `by_name`: the abstract socket, when there is one.
pub async fn serve(listener: Option<UnixListener>, by_name: Option<UnixListener>, control: Arc<dyn Control>) -> anyhow::Result<()> {
    let by_name = stream::iter(by_name).flat_map(UnixListenerStream::new);
    let heard = by_name.filter(|stream| ready(stream.as_ref().map_or(true, socket::trusted)));
    let incoming = stream::select(stream::iter(listener).flat_map(UnixListenerStream::new), heard);
    let service = tower::service_fn(move |request: HttpRequest| -> BoxFuture<'static, Result<HttpResponse, Infallible>> {
        let caller = Caller::Local(request.extensions().get::<UdsConnectInfo>().and_then(|connection| connection.peer_cred));
        let process = Process { control: control.clone(), caller };
        Box::pin(async move { Ok(answer(process, request).await) })
    });
    tonic::transport::Server::builder().concurrency_limit_per_connection(16).serve_with_incoming(service, incoming).await?;
    Ok(())
}
