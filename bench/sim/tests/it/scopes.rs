//! Scoped tokens in a simulated cluster: a client without the mount's own checks, and ordinary mounts.

mod parity;
mod raw;
mod requests;
mod tokens;

use bytes::Bytes;
use holdfast_bench_sim::multinode::{Broken, Ledger, World, simulate};
use holdfast_fs_node::{Error, NewScopedToken};
use holdfast_fs_vfs::locks::{LockArgs, LockReply};
use holdfast_fs_vfs::{Caller, CreateArgs, LookupReply, OpenFlags, ROOT, WriteArgs};
use holdfast_meta_client::locks::{LockChange, LockClass, LockMode, LockOutcome};
use holdfast_meta_client::remote::wire::{Answer, Caching, Call, LockUpdate, Notice};
use holdfast_meta_client::{Meta, MetaError, NoEvents, Use};
use holdfast_meta_server::Service;
use holdfast_objstore_client::remote::wire::{self, Op, Report};
use holdfast_objstore_client::space::Claim;
use holdfast_objstore_client::{Objects, ShardFault, StripeWrite};
use holdfast_objstore_proto::cluster::{Secret, TokenId};
use holdfast_objstore_proto::meta::{Bucket, Command, Extent, PutObject, Reply, Shape, SnapshotTag};
use holdfast_objstore_proto::shard::{self, Hint, ShardKey};
use holdfast_objstore_proto::{Code, InodeId, StripeId, StripeMeta};
use holdfast_objstore_rpc::{self as rpc, Peer};
use raw::Raw;
use requests::{OWNER, Right};
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const CODE: Code = Code::new(2, 1);
const STRIPE_BYTES: u32 = 100 << 10;
const HOUR: Duration = Duration::from_secs(3600);

fn scenario(steps: impl AsyncFnOnce(&World) -> Result<(), Broken>) {
    let result = simulate(1, None, true, steps);
    result.unwrap_or_else(|failure| panic!("{}\n{}: {}", failure.trace.join("\n"), failure.promise, failure.why));
}

async fn create_token(world: &World, buckets: Option<&[&str]>, read_only: bool, lifetime: Option<Duration>) -> Result<TokenId, Error> {
    let (node, buckets) = (world.node(1), buckets.map(|names| names.iter().map(ToString::to_string).collect()));
    let hash = Secret(vec![100 + node.current_map().await?.next_token as u8; 32]);
    let token = node.create_scoped_token(NewScopedToken { name: String::new(), buckets, read_only, lifetime, hash }).await?;
    // Every node has the new map by then.
    sleep(Duration::from_secs(2)).await;
    Ok(token)
}

async fn service(world: &World) -> Result<Arc<Service>, Broken> {
    Ok(world.node(world.leader().await?).leader().expect("it leads").background.service.clone())
}

async fn shards(world: &World) -> Result<Vec<BTreeSet<ShardKey>>, Broken> {
    Ok(vec![world.shards(0).await?, world.shards(1).await?, world.shards(2).await?])
}

fn rows(service: &Service) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut rows = Vec::new();
    let mut keep = |key: &[u8], value: &[u8]| {
        rows.push((key.to_vec(), value.to_vec()));
        ControlFlow::Continue(())
    };
    service.read(|kv| kv.scan(&[0], &[0xff], &mut keep)).unwrap();
    rows
}

/// A bucket with one object, as an unscoped client has written it.
struct Target {
    bucket: Bucket,
    file: InodeId,
    /// The shard headers of the second stripe do not name the bucket.
    stripes: Vec<Arc<StripeMeta>>,
    /// Ids that the writer's session may still use.
    unused: (InodeId, StripeId),
    snapshot: Option<SnapshotTag>,
    writer: holdfast_objstore_proto::SessionId,
}

impl Target {
    async fn fill(meta: &dyn Meta, objects: &dyn Objects, service: &Service, bucket: Bucket) -> Target {
        let Ok(Reply::Inodes(inodes)) = meta.submit(Command::GrantInodes { count: 2 }).await else { panic!("no inode ids") };
        let Ok(Reply::Stripes(ids)) = meta.submit(Command::GrantStripes { count: 3 }).await else { panic!("no stripe ids") };
        let id = |n| StripeId { counter: ids.first.counter + n, ..ids.first };
        let ((session, epoch), mut stripes, mut extents) = (meta.session(), Vec::new(), Vec::new());
        for (n, named) in [(0, bucket.id.0), (1, 0)] {
            let (data, hint) = (vec![Bytes::from(vec![7; STRIPE_BYTES as usize])], Hint { bucket: named, ..Hint::default() });
            let write = StripeWrite { id: id(n), code: CODE, data, session, epoch, hint, claim: Claim::New };
            stripes.push(objects.write(write).await.unwrap());
            extents.push(Extent { offset: n * u64::from(STRIPE_BYTES), len: STRIPE_BYTES, stripe: id(n), stripe_offset: 0 });
        }
        let stripes = objects.flush(stripes).await.unwrap();
        let put =
            PutObject { size: 2 * u64::from(STRIPE_BYTES), extents, stripes: stripes.clone(), ..requests::put(bucket.id, inodes.first) };
        meta.submit(Command::PutObject(put)).await.unwrap();
        let snapshot = match bucket.name.starts_with(b".") {
            true => None,
            false => Some(service.create_snapshot(&bucket.name, "first".into()).await.unwrap().tag()),
        };
        Target { bucket, file: inodes.first, stripes, unused: (InodeId(inodes.first.0 + 1), id(2)), snapshot, writer: session }
    }
}

fn is_refusal<T>(result: &Result<T, MetaError>) -> bool {
    matches!(result, Err(MetaError::NotPermitted | MetaError::Stale))
}

/// What a token may do with one target.
#[derive(Clone, Copy)]
struct Rights {
    read_only: bool,
    reads: bool,
    writes: bool,
}

async fn check_metadata(raw: &Raw, target: &Target, home: &Target, own: InodeId, rights: Rights) {
    let name = &target.bucket.name;
    for (right, command) in requests::commands(target, home, own) {
        let is_permitted = match right {
            Right::Session => !rights.read_only,
            Right::Read => rights.reads && !rights.read_only,
            Right::Write => rights.writes,
            Right::Never => false,
        };
        if !is_permitted {
            let result = raw.submit(command.clone()).await;
            assert!(is_refusal(&result), "{name:?}: {command:?}: {result:?}");

            let result = raw.call(requests::submitted_by_root(command.clone())).await;
            assert!(is_refusal(&result), "{name:?}, with a caller: {command:?}: {result:?}");
        }
    }
    for (right, call) in requests::calls(target) {
        let is_permitted = match right {
            Right::Session => continue,
            Right::Read => rights.reads,
            Right::Write => rights.writes,
            Right::Never => false,
        };
        let result = raw.call(call.clone()).await;
        // The cluster's own buckets do not exist for any client.
        let is_refused = is_refusal(&result) || matches!((&call, &result), (Call::Bucket(_), Err(MetaError::NoSuchBucket)));
        assert_eq!(is_refused, !is_permitted, "{name:?}: {call:?}: {result:?}");
    }
    let Ok(Answer::Buckets(listed)) = raw.call(Call::Buckets).await else { panic!("no list of buckets") };
    assert_eq!(listed.contains(&target.bucket), rights.reads);

    let lock = requests::lock(target.file);
    let locks = LockUpdate { reclaimed: Vec::new(), changes: vec![LockChange::Raise(home.bucket.id, lock), LockChange::Lower(lock)] };
    let renewal = raw.update(vec![Notice::Open(target.file), Notice::Close(target.file)], locks).await.unwrap();
    assert_eq!(renewal.stale.is_empty(), rights.reads);
    assert_eq!(renewal.locks[0] == LockOutcome::Applied, rights.reads && !rights.read_only);
}

async fn check_shards(raw: &Raw, target: &Target, home: &Target, rights: Rights) {
    for stripe in &target.stripes {
        for op in requests::shard_ops(stripe, target, home) {
            let result = raw.shard(stripe.osds[0], op.clone()).await;
            let is_expected = match (&op, &result) {
                (Op::Get { .. } | Op::GetBlocks { .. } | Op::Look(_) | Op::Verify(_), Ok(Ok(_))) => rights.reads,
                (Op::Get { .. } | Op::GetBlocks { .. } | Op::Look(_) | Op::Verify(_), Ok(Err(shard::Error::NotFound { .. }))) => {
                    !rights.reads
                }
                (Op::Get { .. } | Op::GetBlocks { .. } | Op::Look(_) | Op::Verify(_), _) => false,
                (Op::GetRanges(_), result) => {
                    matches!(result, Ok(Ok(wire::Answer::Ranges { heads, .. })) if heads[0].is_some() == rights.reads)
                }
                (Op::Flush(_), Ok(Ok(wire::Answer::Keys(absent)))) => !rights.read_only && absent.is_empty() == rights.reads,
                (Op::Pace { .. } | Op::Reserve { .. }, Ok(Ok(_))) => !rights.read_only,
                (Op::Put { .. } | Op::PutParity(_), Ok(Err(shard::Error::Fenced { .. }))) => !rights.read_only,
                (Op::Retired, result) => matches!(result, Err(rpc::Error::Refused(_))),
                (Op::Echo { .. }, result) => matches!(result, Ok(Ok(wire::Answer::Done))),
                (_, result) => matches!(result, Err(rpc::Error::Refused(why)) if !why.contains("invalid")),
            };
            assert!(is_expected, "{:?}: {op:?}: {result:?}", target.bucket.name);
        }

        if !rights.reads {
            let key = ShardKey { stripe: stripe.id, shard: 0 };
            let beyond_the_end = raw.shard(stripe.osds[0], Op::Get { key, offset: 1 << 20, len: 1 }).await;
            assert!(matches!(beyond_the_end, Ok(Err(shard::Error::NotFound { .. }))), "{beyond_the_end:?}");
            let fault = Report::Fault { stripe: stripe.clone(), shard: 0, why: ShardFault::Corrupt };
            raw.report(vec![fault, Report::Superseded(stripe.osds[0], key), Report::Degraded(stripe.id)]).await;
        }
    }
}

#[test]
fn every_request_outside_the_scope_is_refused_and_changes_nothing() {
    scenario(async |world| {
        world.build(3, 1, CODE).await?;
        let (service, client) = (service(world).await?, world.client("writer").await?);
        for name in ["vault", ".internal"] {
            service
                .propose(Command::CreateBucket { name: name.into(), shape: Shape::Flat, code: CODE, owner: OWNER, mode: 0o755 })
                .await
                .unwrap();
        }
        let (meta, mut targets) = (client.meta().connect("writer", false, Arc::new(NoEvents)).await.unwrap(), Vec::new());
        for name in ["home", "ledger", "vault", ".internal"] {
            let bucket = service.all_buckets().unwrap().into_iter().find(|bucket| bucket.name == name).unwrap();
            targets.push(Target::fill(&*meta, &*client.objects(), &service, bucket).await);
        }
        requests::assert_complete(&targets[0]);

        let listed: Option<&[&str]> = Some(&["home", "vault"]);
        for (buckets, read_only) in [(listed, false), (listed, true), (None, true), (None, false)] {
            let token = create_token(world, buckets, read_only, Some(HOUR)).await.unwrap();
            let raw = Raw::connect(world, token).await?;
            let ledger = raw.open(Caching::Bucket("ledger".into())).await;
            assert_eq!((ledger.is_ok(), raw.open(Caching::AllBuckets).await.is_ok()), (buckets.is_none(), false));
            raw.open(Caching::Bucket("home".into())).await.unwrap();
            let claims = targets.iter().filter(|t| read_only || t.bucket.shape == Shape::Flat);
            let mut notices: Vec<_> = claims.map(|t| Notice::Reclaim { ino: t.file, stamp: 5, using: Use::Write }).collect();
            notices.extend([
                Notice::Reclaim { ino: targets[0].file, stamp: (1 << 62) - 1, using: Use::Read },
                Notice::Reclaimed { stamp_max: 5 },
            ]);
            raw.update(notices, LockUpdate { reclaimed: vec![requests::lock(targets[3].file)], changes: Vec::new() }).await.unwrap();
            let session = service.clients().into_iter().find(|client| client.session.id == raw.session()).unwrap();
            assert_eq!((session.session.grants, session.locks), (0, 0));

            let own = match raw.submit(Command::GrantInodes { count: 1 }).await {
                Ok(Reply::Inodes(range)) => range.first,
                _ => targets[0].unused.0,
            };
            // These stripes are published or another session's, so they are skipped.
            let unused = Arc::new(StripeMeta { id: targets[1].unused.1, ..StripeMeta::clone(&targets[1].stripes[0]) });
            let discarded = raw.submit(Command::DiscardStripes { stripes: vec![targets[1].stripes[0].clone(), unused] }).await;
            assert_eq!(discarded.is_ok(), !read_only);

            let before = (rows(&service), shards(world).await?);
            for target in &targets {
                let name = std::str::from_utf8(&target.bucket.name).unwrap();
                let reads = buckets.map_or(!name.starts_with('.'), |names| names.contains(&name));
                let rights = Rights { read_only, reads, writes: reads && !read_only && target.bucket.shape == Shape::Tree };
                check_metadata(&raw, target, &targets[0], own, rights).await;
                check_shards(&raw, target, &targets[0], rights).await;
            }
            raw.check_other_services(token, meta.session().0, targets[3].file).await;
            assert!(before == (rows(&service), shards(world).await?), "a refused request changed the cluster");
            raw.close().await;
        }

        let before = shards(world).await?;
        sleep(Duration::from_secs(60)).await;
        assert_eq!(shards(world).await?, before);
        client.objects().drop_caches();
        for stripe in targets.iter().flat_map(|target| &target.stripes) {
            assert_eq!(service.stripe(stripe.id).unwrap().as_ref(), Some(stripe));
            assert_eq!(client.objects().read(stripe, 0..STRIPE_BYTES).await.unwrap().concat(), vec![7; STRIPE_BYTES as usize]);
        }
        assert_eq!(service.stripes_live(&[targets[1].unused.1]).unwrap(), [true]);
        Ok(())
    });
}

#[test]
fn a_scoped_mount_works_through_a_failover_and_hands_back_its_garbage() {
    scenario(async |world| {
        world.build(3, 2, CODE).await?;
        let peer = Peer::Scoped(create_token(world, Some(&["ledger"]), false, None).await.unwrap());
        assert!(world.mount_as(peer, "outside", "home").await.is_err());
        let (mount, ledger) = (world.mount_as(peer, "scoped", "ledger").await?, Ledger::default());
        let open = OpenFlags { flags: libc::O_RDWR | libc::O_CREAT, kill_suidgid: false };
        let args = CreateArgs { parent: ROOT, name: "overwritten".into(), mode: 0o644, open };
        let created = mount.vfs.create(Caller { uid: 0, gid: 0, pid: 1 }, args).await.unwrap();
        let (node, handle) = (created.entry.attr.node, created.open.handle);
        for byte in 0..3 {
            let (data, (append, sync, kill_suidgid, from_cache)) = (vec![byte; 256 << 10].into(), Default::default());
            mount
                .vfs
                .write(WriteArgs { node, handle, offset: 0, data, direct: true, append, sync, kill_suidgid, from_cache })
                .await
                .unwrap();
        }
        mount.vfs.fsync(handle, false).await.unwrap();
        sleep(Duration::from_secs(60)).await;
        assert_eq!(mount.vfs.metrics().vfs_stripes_superseded.get(), 2);
        assert_eq!(BTreeSet::from_iter(shards(world).await?.iter().flatten().map(|key| key.stripe)).len(), 1);

        ledger.fill(&mount.vfs, 4).await?;
        let leader = world.leader().await?;
        world.power_off(leader);
        ledger.fill(&mount.vfs, 4).await?;
        // Writes wait out a minute without a leader.
        let (second, fresh) = ((leader + 1) % 3, world.mount_as(peer, "fresh", "ledger").await?);
        let outage = async {
            sleep(Duration::from_secs(60)).await;
            world.power_on(leader).await?;
            world.power_on(second).await
        };
        ledger.fill(&fresh.vfs, 1).await?;
        world.power_off(second);
        let (written, recovered) = futures::join!(ledger.fill(&fresh.vfs, 3), outage);
        written.and(recovered)?;
        world.await_redundancy().await?;
        ledger.verify(world).await
    });
}

#[test]
fn false_reclaims_after_a_failover_gain_nothing_and_evict_no_writer() {
    scenario(async |world| {
        world.build(3, 1, CODE).await?;
        let (caller, mut files) = (Caller { uid: 0, gid: 0, pid: 1 }, Vec::new());
        for bucket in ["home", "ledger"] {
            let (mount, open) =
                (world.mount(bucket, bucket).await?, OpenFlags { flags: libc::O_RDWR | libc::O_CREAT, kill_suidgid: false });
            let created = mount.vfs.create(caller, CreateArgs { parent: ROOT, name: "file".into(), mode: 0o644, open }).await.unwrap();
            mount.vfs.fsync(created.open.handle, false).await.unwrap();
            files.push((mount, InodeId(created.entry.attr.node.0)));
        }
        let mut raw = Raw::connect(world, create_token(world, Some(&["home"]), true, None).await.unwrap()).await?;
        raw.open(Caching::Bucket("home".into())).await.unwrap();
        let writers = |service: &Service| {
            let mounts =
                service.clients().into_iter().filter(|c| c.session.owner == Some(Peer::Client(World::CLIENT_TOKEN)) && !c.is_ending);
            Vec::from_iter(mounts.map(|client| client.session.id))
        };
        let before = writers(&*service(world).await?);

        // The writers reach the new leader last.
        world.network.isolate("home");
        world.network.isolate("ledger");
        world.power_off(world.leader().await?);
        raw.follow(world).await?;
        let claim = |ino, stamp, using| Notice::Reclaim { ino, stamp, using };
        let (mine, foreign) = (files[0].1, files[1].1);
        let refused = vec![claim(foreign, 5, Use::Read), claim(mine, 5, Use::Write), claim(mine, (1 << 62) - 1, Use::Read)];
        let service = service(world).await?;
        let own = || service.clients().into_iter().find(|client| client.session.id == raw.session());
        raw.update(refused, LockUpdate::default()).await.unwrap();
        assert_eq!(own().unwrap().session.grants, 0);
        raw.update(vec![claim(mine, 5, Use::Read), Notice::Reclaimed { stamp_max: 5 }], LockUpdate::default()).await.unwrap();
        assert_eq!(own().unwrap().session.grants, 1);

        world.network.heal();
        world.wait_for("the eviction of the reader", || own().is_none().then_some(())).await?;
        assert_eq!((before.len(), writers(&service)), (2, before));
        Ok(())
    });
}

#[test]
fn an_unscoped_mount_keeps_its_unsynced_writes_against_the_false_reclaims_of_a_writing_token() {
    for claims_lock in [false, true] {
        scenario(async |world| {
            world.build(3, 1, CODE).await?;
            let writer = async || Raw::connect(world, create_token(world, Some(&["home"]), false, None).await.unwrap()).await;
            let (mut liar, mut bystander) = (writer().await?, writer().await?);
            let (mount, open) =
                (world.mount("home", "home").await?, OpenFlags { flags: libc::O_RDWR | libc::O_CREAT, kill_suidgid: false });
            let args = CreateArgs { parent: ROOT, name: "file".into(), mode: 0o644, open };
            let created = mount.vfs.create(Caller { uid: 0, gid: 0, pid: 1 }, args).await.unwrap();
            let (node, handle, file) = (created.entry.attr.node, created.open.handle, InodeId(created.entry.attr.node.0));
            mount.vfs.fsync(handle, false).await.unwrap();
            let (class, mode) = (LockClass::Record, LockMode::Exclusive);
            let lock = LockArgs { handle, class, owner: 1, start: 0, end: 0, mode, pid: 1, wait: false };
            assert_eq!(mount.vfs.set_lock(lock, std::future::pending()).await, Ok(LockReply::Done));
            liar.open(Caching::Bucket("home".into())).await.unwrap();
            bystander.open(Caching::Bucket("home".into())).await.unwrap();
            let (data, (append, sync, kill_suidgid, from_cache)) = (vec![7; 1000].into(), Default::default());
            let write = WriteArgs { node, handle, offset: 0, data, direct: false, append, sync, kill_suidgid, from_cache };
            mount.vfs.write(write).await.unwrap();

            world.network.isolate("home");
            world.power_off(world.leader().await?);
            liar.follow(world).await?;
            bystander.follow(world).await?;
            let service = service(world).await?;
            let grants = |raw: &Raw| service.clients().into_iter().find(|c| c.session.id == raw.session()).map(|c| c.session.grants);
            let (claim, done) = (Notice::Reclaim { ino: file, stamp: 5, using: Use::Write }, Notice::Reclaimed { stamp_max: 5 });
            let locks = LockUpdate { reclaimed: Vec::from_iter(claims_lock.then(|| requests::lock(file))), changes: Vec::new() };
            liar.update(if claims_lock { vec![done] } else { vec![claim, done] }, locks).await.unwrap();
            bystander.update(vec![done], LockUpdate::default()).await.unwrap();
            // The bystander waits for the grace period. It does not recall the file from the liar and take its place.
            let recalls = service.metrics().recalls.get();
            assert!(bystander.call(Call::Acquire(file, Use::Write)).await.is_err());
            assert_eq!((grants(&bystander), service.metrics().recalls.get()), (Some(0), recalls));

            world.network.heal();
            mount.vfs.fsync(handle, false).await.unwrap();
            let reader = world.mount("reader", "home").await?;
            let found = reader.vfs.lookup(Caller { uid: 0, gid: 0, pid: 1 }, ROOT, "file".into()).await.unwrap();
            assert!(matches!(found, LookupReply::Found(entry) if entry.attr.size == 1000));
            assert_eq!(liar.update(Vec::new(), LockUpdate::default()).await.err(), Some(MetaError::Evicted));
            Ok(())
        });
    }
}

#[test]
fn expiry_ends_sessions_and_open_connections() {
    scenario(async |world| {
        world.build(3, 1, CODE).await?;
        let token = create_token(world, None, false, Some(Duration::from_secs(30))).await.unwrap();
        let (mount, raw) = (world.mount_as(Peer::Scoped(token), "scoped", "ledger").await?, Raw::connect(world, token).await?);
        let (ledger, osd) = (Ledger::default(), holdfast_objstore_proto::OsdId(0));
        ledger.fill(&mount.vfs, 4).await?;
        assert!(raw.shard(osd, Op::Pace { bytes: 1 }).await.is_ok());
        assert!(mount.client.expelled().await.contains("expired"));
        let service = service(world).await?;
        let has_ended = || service.clients().iter().all(|client| client.session.owner != Some(Peer::Scoped(token))).then_some(());
        world.wait_for("the end of the session", has_ended).await?;
        assert!(matches!(raw.shard(osd, Op::Pace { bytes: 1 }).await, Err(rpc::Error::Refused(why)) if why.contains("expired")));
        ledger.verify(world).await
    });
}

#[test]
fn a_scoped_token_needs_existing_buckets() {
    scenario(async |world| {
        world.build(3, 1, CODE).await?;
        let refusal = async |names: &[&str]| create_token(world, Some(names), false, None).await.unwrap_err().to_string();
        assert!(refusal(&["home", "missing"]).await.contains("no bucket \"missing\""));
        assert!(refusal(&[]).await.contains("1 to 64 buckets"));
        create_token(world, Some(&["home"]), false, None).await.unwrap();
        Ok(())
    });
}
