//! Pages of records from a broken source, and cursors from a broken target.

use super::World;
use crate::commands::replication::{self, Comparison, survey};
use crate::{check, read};
use holdfast_objstore_proto::meta::{Command, Owner, Reply, Shape, SnapshotTag, Versioning};
use holdfast_objstore_proto::replication::*;
use holdfast_objstore_proto::{BucketId, Code, Codec, OsdId, StripeId, StripeMeta};
use std::sync::{Arc, OnceLock};

type Input = (Vec<Record>, Vec<Patch>);

/// A replica with one point, in its second round.
struct Scene {
    world: World,
    source: Comparison,
    replica: BucketId,
    first_page: Input,
}

impl Scene {
    fn new(source: &[u8]) -> Scene {
        let mut world = super::filled().clone();
        let source = read::bucket(&world.kv, source).expect("a sound state").expect("it exists");
        let pin = ReplicationChange::Pin { token: 1, base: None, point: PointId(1, 1), is_forced: true };
        world.request(Command::Replication(source.id, Box::new(pin)));
        let (shape, owner) = (source.shape, Owner { uid: 0, gid: 0 });
        let create = Command::CreateBucket { name: "copy".into(), shape, code: source.code, owner, mode: 0o755 };
        let Reply::Bucket(replica) = world.request(create) else { unreachable!("a bucket") };
        let source = Comparison {
            base: None,
            point: replication::newest_points(&world.kv, source.id, 1).expect("a sound state").remove(0).snapshot,
        };
        let records = source.page(&world.kv, &[]).expect("a sound state").expect("it exists").records;
        let chunks = records.iter().filter(|record| matches!(record, Record::Chunk { .. })).count();
        let patch = Patch { holes: vec![0..1, 5..50], data: vec![0..10, 20..30] };
        let mut scene = Scene { world, source, replica: replica.id, first_page: (records, vec![patch; chunks]) };

        let config = ReplicaConfig { every_ns: 1 << 40, keep_ns: 1 << 40, ..Default::default() };
        let versioning = if shape == Shape::Flat { Versioning::Enabled } else { Versioning::Off };
        let begin = |point, base| {
            let offer = Offer { point, base, contents: None, settings: Some(BucketSettings { versioning, ..Default::default() }) };
            ReplicationChange::Begin { offer, asked: Asked::default() }
        };
        assert!(scene.change(ReplicationChange::Attach { config, point: PointId(2, 2), attributes: Default::default() }));
        assert!(scene.change(begin(PointId(1, 1), None)) && scene.complete(scene.first_page.clone()));
        assert!(scene.change(begin(PointId(3, 3), Some(PointId(1, 1)))));
        scene
    }

    fn change(&mut self, change: ReplicationChange) -> bool {
        self.world.request(Command::Replication(self.replica, Box::new(change))) == Reply::Done
    }

    /// Returns whether the page was accepted.
    fn complete(&mut self, (records, patches): Input) -> bool {
        while self.change(ReplicationChange::Advance) {}
        let round = replication::round(&self.world.kv, self.replica).expect("a sound state").expect("a round").number;
        let Reply::Stripes(ids) = self.world.request(Command::GrantStripes { count: 512 }) else { unreachable!("ids") };
        let stripe = stripe(ids.first, patches.iter().map(Patch::data_bytes).sum::<u64>() as u32);
        let _ = replication::excess(&self.world.kv, self.replica, &records).expect("a sound state");
        let contents = patches.into_iter().map(Content::Patch).collect();
        let is_accepted = self.change(ReplicationChange::Receive(ReceivedPage { round, records, contents, stripe, ..Default::default() }));
        while self.change(ReplicationChange::Advance) {}
        is_accepted
    }

    fn describe(&self, tag: SnapshotTag) -> Vec<(Position, Vec<u8>)> {
        let point = crate::tracking::snapshot::by_tag(&self.world.kv, tag).expect("a sound state").expect("the point stays");
        survey(&self.world.kv, &point, None, u64::MAX)
            .expect("a sound state")
            .expect("it exists")
            .into_iter()
            .map(|item| (item.position, item.description))
            .collect()
    }
}

fn stripe(id: StripeId, len: u32) -> Option<Arc<StripeMeta>> {
    let osds = [OsdId(0)].into_iter().collect();
    (len > 0).then(|| Arc::new(StripeMeta { id, codec: Codec::Replica, code: Code::new(1, 0), len, digest: 7, osds, missing: 0 }))
}

fn scenes() -> &'static [Scene; 2] {
    static SCENES: OnceLock<[Scene; 2]> = OnceLock::new();
    SCENES.get_or_init(|| [Scene::new(b"home"), Scene::new(b"flat")])
}

/// The first byte chooses the tree or the flat bucket.
pub(super) fn samples() -> Vec<Vec<u8>> {
    let mut samples = Vec::new();
    for (index, Scene { first_page: (records, patches), .. }) in scenes().iter().enumerate() {
        let variants = records.iter().map(|record| match record.clone() {
            Record::Create { dir, name, state } => {
                vec![Record::Unlink { dir, name }, Record::Link { dir, name: "n".into(), file: state.id }]
            }
            Record::Chunk { file, .. } => vec![record.clone(), Record::Holes { file, chunks: 0..100 }],
            Record::Version(version) => {
                let removal = Record::RemoveVersion { key: version.key.clone(), sequence: 0 };
                vec![Record::Version(Box::new(VersionState { sequence: 9, is_null: false, ..*version })), removal]
            }
            other => vec![other],
        });
        let pages = variants.flat_map(|page| [page[..1].to_vec(), page]).chain([records.clone()]);
        samples.extend(pages.map(|page| postcard::serialize_with_flavor(&(page, patches), vec![index as u8]).expect("memory takes all")));
    }
    samples
}

/// Whatever the other cluster sends, the state stays sound and the first point stays as it is.
pub(super) fn run(bytes: &[u8]) {
    let Some((index, bytes)) = bytes.split_first() else { return };
    let Scene { world, source, replica, .. } = &scenes()[usize::from(index % 2)];
    let _ = source.page(&world.kv, bytes).expect("a sound state");
    let Ok(input) = postcard::from_bytes::<Input>(bytes) else { return };
    let mut scene = Scene { world: world.clone(), source: source.clone(), replica: *replica, first_page: Input::default() };
    let point = replication::shown(&world.kv, *replica).expect("a sound state").expect("a replica").snapshot.tag();
    if scene.complete(input) {
        assert_eq!(check(&scene.world.kv), Vec::<String>::new());
    }
    assert_eq!(scene.describe(point), scenes()[usize::from(index % 2)].describe(point));
}
