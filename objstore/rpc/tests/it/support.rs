//! A test handler and a node on a loopback port.

use bytes::Bytes;
use holdfast_objstore_base::request::{self, RequestId};
use holdfast_objstore_base::{BoxFuture, exec};
use holdfast_objstore_proto::cluster::{NodeId, TokenId};
use holdfast_objstore_rpc::pki::Authority;
use holdfast_objstore_rpc::tls::{GrpcStream, TlsNetwork};
use holdfast_objstore_rpc::{Access, Channel, Error, Handler, MESSAGE_BYTES_MAX, Message, Network, Peer, Service, Target};
use prometheus_client::metrics::counter::Counter;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

pub const NODE: Peer = Peer::Node(NodeId(1));
pub const CLIENT: Peer = Peer::Client(TokenId(9));
pub const CLUSTER: u128 = 0xabc;
pub const LONG: Duration = Duration::from_secs(90);

/// Asserts the kind of an error and a part of its text.
macro_rules! assert_error {
    ($result:expr, $kind:ident, $text:expr) => {
        match $result.err() {
            Some(holdfast_objstore_rpc::Error::$kind(text)) if text.contains($text) => {}
            other => panic!("expected {} with {:?}, got {other:?}", stringify!($kind), $text),
        }
    };
}
pub(crate) use assert_error;

pub fn message(head: &str) -> Message {
    Message::from_parts(Bytes::copy_from_slice(head.as_bytes()), Bytes::new())
}

pub fn any_node(address: &str) -> Target {
    Target { address: address.into(), node: None }
}

pub fn is_aligned(body: &[u8]) -> bool {
    body.is_empty() || body.as_ptr().addr().is_multiple_of(4096)
}

pub fn spawn_call(channel: &Arc<dyn Channel>, request: Message) -> JoinHandle<Result<Message, Error>> {
    let channel = channel.clone();
    tokio::spawn(async move { channel.call(request, LONG).await })
}

pub async fn until(condition: impl Fn() -> bool) {
    let poll = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(LONG, poll).await.expect("the condition comes true");
}

/// Runs the command in a request's head, and echoes any other request.
#[derive(Default)]
pub struct Echo {
    pub started: Counter,
    pub finished: Counter,
    pub released: watch::Sender<bool>,
}

impl Handler for Echo {
    fn handle(&self, peer: Peer, request: Message) -> BoxFuture<'_, Result<Message, Error>> {
        Box::pin(async move {
            assert!(is_aligned(&request.body));
            assert_eq!(exec::policy(), exec::Policy::Busy, "disk calls would block the thread");
            self.started.inc();

            let reply = match &request.head[..] {
                b"wait" => {
                    self.released.subscribe().wait_for(|released| *released).await.unwrap();
                    Ok(Message::default())
                }
                b"release" => {
                    self.released.send_replace(true);
                    Ok(Message::default())
                }
                b"peer" => Message::new(&peer, Bytes::new()),
                b"request" => Message::new(&RequestId::number(request::current()), Bytes::new()),
                b"thread" => Ok(message(std::thread::current().name().unwrap())),
                b"huge" => Ok(Message::from_parts(request.head, vec![0; MESSAGE_BYTES_MAX].into())),
                b"refused" => Err(Error::Refused("né".into())),
                b"unreachable" => Err(Error::Unreachable("later".into())),
                b"panic" => panic!("requested by the test"),
                _ => Ok(request),
            };

            self.finished.inc();
            reply
        })
    }
}

/// Serves [`Echo`] as the metadata service.
pub struct Server {
    pub authority: Authority,
    pub network: Arc<TlsNetwork>,
    pub address: String,
    pub echo: Arc<Echo>,
    pub grpc: mpsc::Receiver<GrpcStream>,
}

impl Server {
    pub fn start() -> Self {
        Self::on(TcpListener::bind("127.0.0.1:0").unwrap(), Authority::generate(CLUSTER).unwrap(), NODE)
    }

    pub fn on(listener: TcpListener, authority: Authority, peer: Peer) -> Self {
        let network = TlsNetwork::new(&authority.identity(peer).unwrap()).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let echo = Arc::new(Echo::default());
        network.set_authorizer(Arc::new(|_, _| Access::Allowed));
        network.serve(Service::Meta, echo.clone());
        let grpc = network.listen(listener, &address).unwrap();
        Self { authority, network, address, echo, grpc }
    }

    pub fn client(&self) -> Arc<TlsNetwork> {
        TlsNetwork::new(&self.authority.identity(CLIENT).unwrap()).unwrap()
    }

    pub fn channel(&self) -> Arc<dyn Channel> {
        self.client().channel(any_node(&self.address), Service::Meta)
    }
}
