//! A gRPC service with a single method, for the services in `fs/daemon/proto/cluster.proto`.

use holdfast_objstore_base::BoxFuture;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

const REQUEST_BYTES_MAX: usize = 16 << 10;
const REPLY_BYTES_MAX: usize = 32 << 20;

pub trait Method: Send + Sync + 'static {
    const SERVICE: &'static str;
    const PATH: &'static str;
    type Request: prost::Message + Default + 'static;
    type Reply: prost::Message + Default + 'static;
    fn handle(&self, request: Self::Request) -> BoxFuture<'_, Result<Self::Reply, Status>>;
}

/// A message that holds one JSON document.
#[derive(prost::Message)]
pub struct Document {
    #[prost(string, tag = "1")]
    pub json: String,
}

pub struct Unary<M>(pub Arc<M>);

impl<M> Clone for Unary<M> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<M: Method> tonic::server::NamedService for Unary<M> {
    const NAME: &'static str = M::SERVICE;
}

struct Handler<M>(Arc<M>);

impl<M: Method> tonic::server::UnaryService<M::Request> for Handler<M> {
    type Response = M::Reply;
    type Future = BoxFuture<'static, Result<tonic::Response<M::Reply>, Status>>;

    fn call(&mut self, request: tonic::Request<M::Request>) -> Self::Future {
        let method = self.0.clone();
        Box::pin(async move { method.handle(request.into_inner()).await.map(tonic::Response::new) })
    }
}

impl<M: Method> tower::Service<http::Request<Body>> for Unary<M> {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let handler = Handler(self.0.clone());
        Box::pin(async move {
            if request.uri().path() != M::PATH {
                return Ok(Status::unimplemented("this release has no such method").into_http());
            }
            let codec = ProstCodec::<M::Reply, M::Request>::default();
            Ok(tonic::server::Grpc::new(codec).max_decoding_message_size(REQUEST_BYTES_MAX).unary(handler, request).await)
        })
    }
}

pub async fn call<M: Method>(channel: Channel, request: M::Request) -> Result<M::Reply, Status> {
    let mut client = tonic::client::Grpc::new(channel).max_decoding_message_size(REPLY_BYTES_MAX);
    client.ready().await.map_err(|e| Status::from_error(e.into()))?;
    let (path, codec) = (http::uri::PathAndQuery::from_static(M::PATH), ProstCodec::<M::Request, M::Reply>::default());
    Ok(client.unary(tonic::Request::new(request), path, codec).await?.into_inner())
}

/// A channel over an open connection. It never reconnects.
pub async fn channel(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> Result<Channel, tonic::transport::Error> {
    let stream = Mutex::new(Some(stream));
    let connect = tower::service_fn(move |_| {
        let stream = stream.lock().take().map(TokioIo::new);
        std::future::ready(stream.ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected)))
    });
    // The address is never dialled: the connector above is.
    Endpoint::from_static("http://admin.holdfast").connect_with_connector(connect).await
}
