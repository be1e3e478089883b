//! Connections of the TLS transport, on loopback.

use crate::support::{CLIENT, CLUSTER, Echo, LONG, NODE, Server, any_node, assert_error, message, spawn_call, until};
use futures::future::try_join_all;
use holdfast_objstore_base::request::{self, RequestId};
use holdfast_objstore_rpc::pki::Authority;
use holdfast_objstore_rpc::tls::connect_grpc;
use holdfast_objstore_rpc::{Message, Network, Service};
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::TcpStream;
use tokio::sync::{Notify, oneshot};

fn loopback() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").unwrap()
}

#[tokio::test]
async fn a_server_needs_a_node_certificate_of_the_callers_cluster() {
    let server = Server::start();
    let generate = |cluster| Authority::generate(cluster).unwrap();
    for (authority, peer, reason) in [
        (generate(CLUSTER + 1), NODE, "different cluster"),
        (generate(CLUSTER), NODE, "after a rotation"),
        (server.authority.clone(), CLIENT, "different cluster"),
    ] {
        let other = Server::on(loopback(), authority, peer);
        let channel = server.client().channel(any_node(&other.address), Service::Meta);
        assert_error!(channel.call(message("x"), LONG).await, Refused, reason);
        assert_error!(connect_grpc(&other.address, CLUSTER, &server.authority.certificate, None).await, Refused, reason);
        assert_eq!(other.echo.started.get(), 0);
    }
}

#[tokio::test]
async fn host_names_and_ipv6_addresses_connect() {
    let server = Server::start();
    let by_name = any_node(&server.address.replace("127.0.0.1", "localhost"));
    assert_eq!(server.client().channel(by_name, Service::Meta).call(message("x"), LONG).await, Ok(message("x")));
    let Ok(listener) = TcpListener::bind("[::1]:0") else { return println!("skipped: no IPv6 loopback") };
    assert_eq!(Server::on(listener, server.authority, NODE).channel().call(message("x"), LONG).await, Ok(message("x")));
}

#[tokio::test]
async fn concurrent_calls_share_one_connection_and_few_writes() {
    let server = Server::start();
    let client = server.client();
    let channel = client.channel(any_node(&server.address), Service::Meta);
    // More calls than the window admits.
    let calls: Vec<_> = (0..5000).map(|n| spawn_call(&channel, message(&n.to_string()))).collect();
    for (n, call) in calls.into_iter().enumerate() {
        assert_eq!(call.await.unwrap(), Ok(message(&n.to_string())));
    }
    assert_eq!(server.network.metrics().connections.get(), 1);
    assert!(client.metrics().sent_batches.get() < 1000);
}

#[tokio::test]
async fn the_shard_calls_of_one_turn_share_a_write_and_a_hung_one_holds_no_other_reply() {
    let server = Server::start();
    server.network.serve(Service::Shard, server.echo.clone());
    let client = server.client();
    let channel = client.channel(any_node(&server.address), Service::Shard);
    let neighbour = channel.sibling().unwrap();
    channel.call(message("x"), LONG).await.unwrap();

    let writes = || [&client, &server.network].map(|network| network.metrics().sent_batches.get());
    let before = writes();
    let mut hung = channel.call(message("wait"), LONG);
    assert!(futures::poll!(&mut hung).is_pending());
    try_join_all((0..12).map(|_| neighbour.call(message("x"), LONG))).await.unwrap();

    // The server's writes include its pings.
    let [requests, replies] = [0, 1].map(|side| writes()[side] - before[side]);
    assert!(requests == 1 && replies < 4, "{requests} and {replies} writes");
    assert_eq!((server.echo.started.get(), server.echo.finished.get()), (14, 13));
}

#[tokio::test]
async fn a_handler_works_for_the_request_of_its_caller() {
    let server = Server::start();
    for channel in [server.channel(), server.network.channel(any_node(&server.address), Service::Meta)] {
        let numbers = [7, 7, 0, (1 << RequestId::BITS) - 1];
        let calls = numbers.map(|number| request::scope(RequestId::new(number), channel.call(message("request"), LONG)));
        let seen: Vec<u64> = try_join_all(calls).await.unwrap().iter().map(|reply| reply.value().unwrap()).collect();
        assert_eq!(seen, numbers);
    }
}

#[tokio::test]
async fn a_small_request_overtakes_large_ones_that_wait_for_it() {
    let server = Server::start();
    let channel = server.channel();
    let large = Message::from_parts("wait".into(), vec![0; 13 << 20].into());
    let calls: Vec<_> = (0..5).map(|_| spawn_call(&channel, large.clone())).collect();
    until(|| server.echo.started.get() == 4).await;
    assert_error!(channel.call(large, Duration::from_millis(20)).await, Unreachable, "could not send");
    channel.call(message("x"), LONG).await.unwrap();
    assert_eq!(server.echo.started.get(), 5);
    channel.call(message("release"), LONG).await.unwrap();
    assert!(try_join_all(calls).await.unwrap().iter().all(Result::is_ok));
}

#[tokio::test]
async fn a_handler_panic_fails_only_its_call() {
    let channel = Server::start().channel();
    let waiting = spawn_call(&channel, message("wait"));
    assert_error!(channel.call(message("panic"), LONG).await, OutcomeUnknown, "internal error");
    channel.call(message("release"), LONG).await.unwrap();
    waiting.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_channel_reconnects_to_a_restarted_node_and_resends_nothing() {
    let listener = loopback();
    let first = Server::on(listener.try_clone().unwrap(), Authority::generate(CLUSTER).unwrap(), NODE);
    let channel = first.channel();
    let call = spawn_call(&channel, message("wait"));
    until(|| first.echo.started.get() == 1).await;
    first.network.shutdown();
    assert_error!(call.await.unwrap(), OutcomeUnknown, "lost the connection");
    let second = Server::on(listener, first.authority, NODE);
    channel.call(message("x"), LONG).await.unwrap();
    assert_eq!(second.echo.started.get(), 1);
}

#[tokio::test]
async fn a_silent_connection_is_replaced_and_a_long_poll_survives() {
    let server = Server::start();
    let long_poll = spawn_call(&server.channel(), message("wait"));
    until(|| server.echo.started.get() == 1).await;

    let proxy = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let channel = server.client().channel(any_node(&proxy.local_addr().unwrap().to_string()), Service::Meta);
    let freeze = Arc::new(Notify::new());
    let (frozen, address) = (freeze.clone(), server.address.clone());
    tokio::spawn(async move {
        let mut kept_open = Vec::new();
        loop {
            let (mut near, mut far) = (proxy.accept().await.unwrap().0, TcpStream::connect(&address).await.unwrap());
            tokio::select! {
                biased;
                () = frozen.notified() => kept_open.push((near, far)),
                _ = copy_bidirectional(&mut near, &mut far) => {}
            }
        }
    });
    channel.call(message("x"), LONG).await.unwrap();
    freeze.notify_one();
    assert_error!(channel.call(message("x"), LONG).await, OutcomeUnknown, "stopped responding");
    channel.call(message("release"), LONG).await.unwrap();
    long_poll.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_connection_moves_to_the_runtime_of_its_service() {
    let (started, server) = oneshot::channel();
    let (stop, stopped) = oneshot::channel::<()>();
    let listen = async move {
        assert!(started.send(Server::start()).is_ok());
        stopped.await.unwrap();
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let thread = std::thread::Builder::new().name("listener".into()).spawn(move || runtime.block_on(listen)).unwrap();
    let server = server.await.unwrap();
    let local = server.network.channel(any_node(&server.address), Service::Meta);
    assert_eq!(local.call(message("thread"), LONG).await, Ok(message("listener")));

    server.network.serve(Service::Meta, Arc::new(Echo::default()));
    let channel = server.channel();
    channel.call(message("x"), LONG).await.unwrap();
    stop.send(()).unwrap();
    thread.join().unwrap();
    assert_eq!(channel.call(message("thread"), LONG).await, Ok(message(std::thread::current().name().unwrap())));
}

#[tokio::test]
async fn idle_unauthenticated_connections_are_bounded_and_keep_nobody_out() {
    let server = Server::start();
    let waiting = spawn_call(&server.channel(), message("wait"));
    until(|| server.echo.started.get() == 1).await;
    let mut idle = try_join_all((0..300).map(|_| TcpStream::connect(&server.address))).await.unwrap();
    let metrics = server.network.metrics();
    until(|| metrics.handshakes_evicted.get() == 300 - 256).await;
    server.channel().call(message("release"), LONG).await.unwrap();
    waiting.await.unwrap().unwrap();

    tokio::time::pause();
    until(|| metrics.handshakes_evicted.get() + metrics.handshake_errors.get() >= 300).await;
    for socket in &mut idle {
        assert_eq!(socket.read(&mut [0]).await.unwrap(), 0);
    }
}

#[tokio::test]
async fn grpc_streams_name_their_peer_and_only_members_keep_them() {
    let mut server = Server::start();
    for peer in [None, Some(CLIENT), Some(NODE)] {
        let identity = peer.map(|peer| server.authority.identity(peer).unwrap());
        let mut near = connect_grpc(&server.address, CLUSTER, &server.authority.certificate, identity.as_ref()).await.unwrap();
        let mut far = server.grpc.recv().await.unwrap();
        assert_eq!((near.peer(), far.peer()), (Some(NODE), peer));
        near.write_u8(7).await.unwrap();
        assert_eq!(far.read_u8().await.unwrap(), 7);

        tokio::time::pause();
        tokio::time::sleep(LONG).await;
        tokio::time::resume();
        let _ = far.write_u8(8).await;
        assert_eq!(near.read_u8().await.is_ok(), peer == Some(NODE));
    }
}

#[tokio::test]
async fn shard_connections_are_spread_over_the_threads_and_other_services_stay() {
    let server = Server::start();
    server.network.start_threads(2).await.unwrap();
    server.network.serve(Service::Shard, server.echo.clone());
    let client = server.client();
    for (service, on_threads) in [(Service::Shard, 4), (Service::Meta, 0)] {
        let mut threads = Vec::new();
        for _ in 0..6 {
            let channel = client.channel(any_node(&server.address), service);
            threads.push(channel.call(message("thread"), LONG).await.unwrap());
            let bulk = Message::from_parts("echo".into(), vec![7; 3 << 20].into());
            assert!(channel.call(bulk.clone(), LONG).await == Ok(bulk));
        }
        assert_eq!(threads.iter().filter(|name| **name == message("shards")).count(), on_threads, "{service:?}");
    }
}

#[tokio::test]
async fn siblings_share_a_connection_but_not_a_window() {
    let server = Server::start();
    server.network.serve(Service::Shard, server.echo.clone());
    let first = server.client().channel(any_node(&server.address), Service::Shard);
    let second = first.sibling().unwrap();
    let calls: Vec<_> = (0..300).map(|_| spawn_call(&first, message("wait"))).collect();
    until(|| server.echo.started.get() == 256).await;
    assert_eq!(second.call(message("x"), LONG).await, Ok(message("x")));
    assert_eq!((server.echo.started.get(), server.network.metrics().connections.get()), (257, 1));
    calls.iter().for_each(|call| call.abort());
}

#[tokio::test]
async fn a_caller_gives_up_a_connection_whose_server_acknowledges_nothing() {
    let server = Server::start();
    let channel = server.channel();
    channel.call(message("x"), LONG).await.unwrap();
    let descriptors = std::fs::read_dir("/proc/self/fd").unwrap().filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    let limit_towards_server = |fd| {
        // SAFETY: the descriptor is only queried. One that was closed meanwhile gives an error.
        let fd = unsafe { std::os::fd::BorrowedFd::borrow_raw(fd) };
        let socket = socket2::SockRef::from(&fd);
        (socket.peer_addr().ok()?.as_socket()?.to_string() == server.address).then(|| socket.tcp_user_timeout().unwrap())
    };
    assert_eq!(descriptors.filter_map(limit_towards_server).collect::<Vec<_>>(), [Some(Duration::from_secs(5))]);
}

#[tokio::test]
async fn an_unused_connection_is_closed_but_one_with_a_call_is_not() {
    let server = Server::start();
    let client = server.client();
    let [unused, waiting] = [(); 2].map(|()| client.channel(any_node(&server.address), Service::Meta));
    unused.call(message("x"), LONG).await.unwrap();
    let call = spawn_call(&waiting, message("wait"));
    until(|| server.echo.started.get() == 2).await;

    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(21)).await;
    tokio::time::resume();
    until(|| server.network.metrics().connections.get() == 1).await;

    unused.call(message("release"), LONG).await.unwrap();
    call.await.unwrap().unwrap();
    assert_eq!(client.metrics().connections_lost.get(), 0);
}
