//! The contract that the simulated network, the TLS transport and its local shortcut share.

use crate::support::{CLIENT, Echo, LONG, NODE, Server, any_node, assert_error, is_aligned, message, spawn_call, until};
use bytes::Bytes;
use holdfast_objstore_base::sim::Rng;
use holdfast_objstore_proto::cluster::NodeId;
use holdfast_objstore_rpc::sim::SimNetwork;
use holdfast_objstore_rpc::{Access, Authorizer, Error, MESSAGE_BYTES_MAX, Message, Network, Peer, Service, Target};
use std::sync::Arc;
use std::time::Duration;

async fn check_calls(server: &dyn Network, caller: &dyn Network, address: &str, peer: Peer) {
    let channel = caller.channel(any_node(address), Service::Shard);
    assert_error!(channel.call(message(""), LONG).await, Unreachable, "not running the Shard service");
    server.serve(Service::Shard, Arc::new(Echo::default()));
    assert_eq!(channel.call(message("peer"), LONG).await.unwrap().value(), Ok(peer));

    let mut pattern = vec![0; 65_537];
    Rng::new(1).fill(&mut pattern);
    let bytes = Bytes::from(pattern.repeat(257));
    let sizes = [(0, 0), (1, 0), (0, 1), (3, 4096), (70_000, 131_071), (5, 131_072), (1, MESSAGE_BYTES_MAX - 1)];
    let requests = sizes.map(|(head, body)| Message::from_parts(bytes.slice(..head), bytes.slice(1..body + 1)));
    for (call, request) in requests.map(|request| (spawn_call(&channel, request.clone()), request)) {
        let reply = call.await.unwrap().unwrap();
        assert!(reply == request && is_aligned(&reply.body));
    }
    let oversized = Message::from_parts("x".into(), bytes.slice(..MESSAGE_BYTES_MAX));
    assert_error!(channel.call(oversized, LONG).await, Refused, "exceeds the limit");
    assert_error!(channel.call(message("huge"), LONG).await, OutcomeUnknown, "exceeds the limit");
    assert_eq!(channel.call(message("refused"), LONG).await, Err(Error::Refused("né".into())));
    assert_eq!(channel.call(message("unreachable"), Duration::MAX).await, Err(Error::Unreachable("later".into())));
    assert_error!(channel.call(message("wait"), Duration::from_millis(20)).await, OutcomeUnknown, "did not reply");
    channel.call(message("release"), LONG).await.unwrap();

    // A replacement handler takes over, and finishes a request whose caller has gone.
    let echo = Arc::new(Echo::default());
    server.serve(Service::Shard, echo.clone());
    let call = spawn_call(&channel, message("wait"));
    until(|| echo.started.get() == 1).await;
    call.abort();
    drop((call.await, channel));
    caller.channel(any_node(address), Service::Shard).call(message("release"), LONG).await.unwrap();
    until(|| echo.finished.get() == 2).await;
}

async fn check_access(server: &dyn Network, client: &dyn Network, address: &str, set_authorizer: impl Fn(Authorizer)) {
    let echo = Arc::new(Echo::default());
    server.serve(Service::Meta, echo.clone());
    server.serve(Service::Raft, echo.clone());
    let open = |node, service| client.channel(Target { address: address.into(), node: Some(NodeId(node)) }, service);
    let request = || Message::from_parts("x".into(), vec![1; 50_000].into());
    assert_error!(open(1, Service::Raft).call(request(), LONG).await, Refused, "only nodes");
    assert_error!(open(2, Service::Meta).call(request(), LONG).await, Unreachable, "is node 1, not node 2");

    let connected = open(1, Service::Meta);
    connected.call(request(), LONG).await.unwrap();
    for channel in [connected, open(1, Service::Meta)] {
        set_authorizer(Arc::new(|_, _| Access::Unknown));
        assert_error!(channel.call(request(), LONG).await, Unreachable, "does not know client token 9 yet");
        set_authorizer(Arc::new(|peer, _| Access::Denied(format!("{peer} is revoked"))));
        assert_error!(channel.call(request(), LONG).await, Refused, "client token 9 is revoked");
        set_authorizer(Arc::new(|_, _| Access::Allowed));
        assert_eq!(channel.call(request(), LONG).await, Ok(request()));
    }
    assert_eq!(echo.started.get(), 3);
}

#[tokio::test(start_paused = true)]
async fn the_simulated_network_conforms() {
    let network = SimNetwork::new(1);
    let (server, client) = (network.endpoint("a", NODE), network.endpoint("x", CLIENT));
    check_calls(&*server, &*client, "a", CLIENT).await;
    check_access(&*server, &*client, "a", |authorizer| server.set_authorizer(authorizer)).await;
}

#[tokio::test]
async fn the_tls_network_conforms() {
    let server = Server::start();
    check_calls(&*server.network, &*server.client(), &server.address, CLIENT).await;
    check_access(&*server.network, &*server.client(), &server.address, |authorizer| server.network.set_authorizer(authorizer)).await;
    until(|| server.network.metrics().connections.get() == 0).await;
}

#[tokio::test]
async fn calls_to_the_own_node_conform_without_a_socket() {
    let server = Server::start();
    check_calls(&*server.network, &*server.network, &server.address, NODE).await;
    assert_eq!(server.network.metrics().sent_bytes.get(), 0);
}
