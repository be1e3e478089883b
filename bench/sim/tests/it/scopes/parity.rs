//! A put without a body stores nothing that the same client could not put with one, and tells it nothing about others' data.

use super::raw::Raw;
use super::{CODE, Target, create_token, scenario, service, shards};
use bytes::Bytes;
use holdfast_bench_sim::multinode::{Broken, World};
use holdfast_meta_client::NoEvents;
use holdfast_meta_client::remote::wire::{Caching, LockUpdate, Notice};
use holdfast_meta_server::Release;
use holdfast_objstore_base::checksum::block_crcs;
use holdfast_objstore_client::remote::wire::{Answer, Op};
use holdfast_objstore_client::space::Claim;
use holdfast_objstore_client::{Objects, StripeWrite};
use holdfast_objstore_proto::meta::{Command, Reply};
use holdfast_objstore_proto::parity::{ParityPut, ParitySource};
use holdfast_objstore_proto::shard::{self, Hint, ShardHead, ShardKey, ShardPut, ShardService};
use holdfast_objstore_proto::{OsdId, SessionEpoch, StripeId};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// A stripe of two copies, whose parity is thus known.
const DATA: Bytes = Bytes::from_static(&[9; 4096]);
const SOURCE: OsdId = OsdId(0);
const HOME: OsdId = OsdId(1);
/// Longer than a node keeps a shard.
const EXPIRY: Duration = Duration::from_secs(5);

/// A scoped writer of the bucket `home`, and the OSDs as an unscoped client reaches them.
struct Rig {
    raw: Raw,
    /// For the first stripe id of the scoped writer's session.
    head: ShardHead,
    osds: Vec<Arc<dyn ShardService>>,
    _client: Arc<holdfast_fs_node::Client>,
}

impl Rig {
    async fn new(world: &World) -> Result<Rig, Broken> {
        world.build(3, 1, CODE).await?;
        let (service, client) = (service(world).await?, world.client("writer").await?);
        let meta = client.meta().connect("writer", false, Arc::new(NoEvents)).await.unwrap();
        let bucket = service.all_buckets().unwrap().into_iter().find(|bucket| bucket.name == "home").unwrap();
        let hint = Hint { bucket: bucket.id.0, ..Hint::default() };

        // The digest depends only on the code and the data.
        let Ok(Reply::Stripes(ids)) = meta.submit(Command::GrantStripes { count: 1 }).await else { panic!("no stripe ids") };
        let (session, epoch) = meta.session();
        let write = StripeWrite { id: ids.first, code: CODE, data: vec![DATA], session, epoch, hint, claim: Claim::New };
        let model = client.objects().write(write).await.unwrap();

        let raw = Raw::connect(world, create_token(world, Some(&["home"]), false, None).await.unwrap()).await?;
        raw.open(Caching::Bucket("home".into())).await.unwrap();
        raw.update(vec![Notice::Reclaimed { stamp_max: 0 }], LockUpdate::default()).await.unwrap();
        let Ok(Reply::Stripes(ids)) = raw.submit(Command::GrantStripes { count: 8 }).await else { panic!("no stripe ids") };
        let head = ShardHead {
            key: ShardKey { stripe: ids.first, shard: 0 },
            codec: model.codec,
            code: model.code,
            stripe_len: model.len,
            digest: model.digest,
            session: raw.session(),
            epoch: SessionEpoch(1),
            hint,
        };
        Ok(Rig { raw, head, osds: client.remote_osds().services(), _client: client })
    }

    fn head(&self, number: u64) -> ShardHead {
        let first = self.head.key.stripe;
        ShardHead { key: ShardKey { stripe: StripeId { counter: first.counter + number, ..first }, shard: 0 }, ..self.head }
    }

    async fn put_source(&self, head: ShardHead) -> shard::Result<Answer> {
        self.raw.source(SOURCE, Op::Put { head, crcs: block_crcs(&DATA).into(), background: false }, DATA).await.unwrap()
    }

    async fn put_parity(&self, put: ParityPut) -> shard::Result<Answer> {
        self.raw.shard(HOME, Op::PutParity(put)).await.unwrap()
    }

    async fn has_parity(&self, head: ShardHead) -> bool {
        self.osds[1].look(head.of_shard(1).key).await.is_ok()
    }
}

fn parity_of(head: ShardHead) -> ParityPut {
    ParityPut { head: head.of_shard(1), crcs: block_crcs(&DATA).into(), from: ParitySource::Data(vec![SOURCE]) }
}

fn plain_put(head: ShardHead) -> ShardPut {
    ShardPut { head, data: DATA, crcs: block_crcs(&DATA).into(), background: false }
}

#[test]
fn a_scoped_client_gets_parity_only_of_shards_that_it_has_just_sent() {
    scenario(async |world| {
        let rig = Rig::new(world).await?;
        assert!(matches!(rig.put_source(rig.head(0)).await, Ok(Answer::Done)));
        assert!(matches!(rig.put_parity(parity_of(rig.head(0))).await, Ok(Answer::Done)));
        assert_eq!(rig.osds[1].get(rig.head(0).of_shard(1).key, 0, 4096).await.unwrap().data, DATA);

        // Wrong checksums, and a source under another header.
        rig.put_source(rig.head(1)).await.unwrap();
        rig.put_source(ShardHead { epoch: SessionEpoch(2), ..rig.head(2) }).await.unwrap();
        for put in [ParityPut { crcs: [0].into(), ..parity_of(rig.head(1)) }, parity_of(rig.head(2))] {
            assert!(matches!(rig.put_parity(put.clone()).await, Ok(Answer::Declined)));
            assert!(!rig.has_parity(put.head).await);
        }

        // Another token's bytes lie on the source's disk and in its memory, under the very header. A right guess is not confirmed.
        let guess = async |kept: ShardHead, from| {
            rig.osds[0].put_source(plain_put(kept)).await.unwrap();
            assert!(matches!(rig.put_parity(ParityPut { from, ..parity_of(kept) }).await, Ok(Answer::Declined)));
            assert!(!rig.has_parity(kept).await);
        };
        futures::join!(guess(rig.head(3), ParitySource::Data(vec![SOURCE])), guess(rig.head(4).of_shard(1), ParitySource::Encoder(SOURCE)));
        Ok(())
    });
}

#[test]
fn a_scoped_client_cannot_have_another_buckets_data_encoded() {
    scenario(async |world| {
        let rig = Rig::new(world).await?;
        let (service, client) = (service(world).await?, world.client("other").await?);
        let meta = client.meta().connect("other", false, Arc::new(NoEvents)).await.unwrap();
        let bucket = service.all_buckets().unwrap().into_iter().find(|bucket| bucket.name == "ledger").unwrap();
        let hidden = Target::fill(&*meta, &*client.objects(), &service, bucket).await;

        // The other client is in the middle of a write. The scoped one claims it for its own bucket.
        let key = ShardKey { stripe: hidden.unused.1, shard: 0 };
        let theirs = ShardHead { key, session: hidden.writer, hint: Hint { bucket: hidden.bucket.id.0, ..Hint::default() }, ..rig.head };
        rig.osds[0].put_source(plain_put(theirs)).await.unwrap();
        let before = shards(world).await?;

        assert!(rig.raw.shard(HOME, Op::PutParity(parity_of(theirs))).await.is_err());
        assert!(rig.raw.shard(SOURCE, Op::TakeKept { writer: World::CLIENT_TOKEN, head: theirs }).await.is_err());
        let claimed = ShardHead { hint: rig.head.hint, ..theirs };
        assert!(matches!(rig.put_parity(parity_of(claimed)).await, Err(shard::Error::Fenced { .. })));
        assert_eq!(shards(world).await?, before);

        // Not even an unscoped client takes a kept shard, and the attempts have not disturbed the write.
        assert_eq!(rig.osds[0].take_kept(World::CLIENT_TOKEN, theirs).await, None);
        assert!(rig.osds[1].put_parity(parity_of(theirs)).await);
        Ok(())
    });
}

#[test]
fn an_evicted_client_stores_no_parity() {
    scenario(async |world| {
        let rig = Rig::new(world).await?;
        rig.put_source(rig.head(0)).await.unwrap();
        assert!(matches!(rig.put_parity(parity_of(rig.head(0))).await, Ok(Answer::Done)));

        // The first request waits for its source across the eviction.
        let eviction = async {
            sleep(Duration::from_millis(100)).await;
            service(world).await.unwrap().evict(rig.raw.session(), Release::Now, Duration::from_secs(60)).await.unwrap();
            while !matches!(rig.osds[1].put(plain_put(rig.head(7))).await, Err(shard::Error::Fenced { .. })) {
                sleep(Duration::from_millis(500)).await;
            }
            rig.put_source(rig.head(1)).await
        };
        let (parity, _) = futures::join!(rig.put_parity(parity_of(rig.head(1))), eviction);
        assert!(matches!(parity, Err(shard::Error::Fenced { .. }) | Ok(Answer::Declined)), "{parity:?}");
        assert!(!rig.has_parity(rig.head(1)).await);

        // An unscoped client has no other check than the OSD's fence.
        sleep(EXPIRY).await;
        assert!(matches!(rig.osds[0].put_source(plain_put(rig.head(2))).await, Err(shard::Error::Fenced { .. })));
        assert!(!rig.osds[1].put_parity(parity_of(rig.head(2))).await);
        assert!(!rig.has_parity(rig.head(2)).await);
        Ok(())
    });
}
