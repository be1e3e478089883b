//! Quotas of users and groups. `check` recounts after each command, also in the middle of a census.

use super::{completion, empty_part, extension, random};
use crate::check;
use crate::state::keys;
use crate::state::kv::rows;
use crate::tests::rng::Rng;
use crate::tests::world::{OWNER, World, name};
use crate::tracking::quota::owners;
use crate::tracking::usage::census::STEP_ROWS;
use crate::{Kv, KvRead};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::meta::QuotaOwner::{DefaultUser, Group, User};
use holdfast_objstore_proto::meta::*;
use holdfast_objstore_proto::{BucketId, InodeId};

const REFUSED: Reply = Reply::Error(MetaError::QuotaExceeded);

fn limiting(bucket: BucketId, owner: QuotaOwner, bytes: u64, files: u64) -> Command {
    Command::Quota(QuotaChange::SetOwners { bucket, changes: vec![OwnerLimits { owner, bytes: Some(bytes), files: Some(files) }] })
}

fn chown(ino: InodeId, uid: u32, gid: u32) -> Command {
    Command::SetAttr { ino, change: AttrChange { uid: Some(uid), gid: Some(gid), ..Default::default() } }
}

impl World {
    fn limit_owner(&mut self, bucket: BucketId, owner: QuotaOwner, bytes: u64, files: u64) {
        assert_eq!(self.serve(limiting(bucket, owner, bytes, files)), Reply::Done);
    }

    fn used_by(&self, bucket: BucketId, owner: QuotaOwner) -> (u64, u64) {
        let used = owners::get(&self.kv, bucket, owner).unwrap().unwrap().usage.used;
        (used.bytes, used.files)
    }

    fn put_as(&mut self, bucket: BucketId, key: &str, len: u32, uid: u32) -> Reply {
        let put = PutObject { owner: Owner { uid, gid: 50 }, ..self.put(bucket, key, len) };
        self.run(Command::PutObject(put))
    }

    fn owner_rows(&self) -> usize {
        rows(&self.kv, &[keys::OWNER_QUOTAS], &[keys::OWNER_USAGE + 1], usize::MAX).unwrap().len()
    }
}

#[test]
fn a_limit_stops_only_its_owner_and_never_a_deletion_or_an_acknowledged_write() {
    let mut w = World::new();
    let (root, bucket) = (w.tree.root, w.tree.id);
    w.limit_owner(bucket, User(7), 100, 2);
    let file = w.file(root, "f");
    w.attr_of(chown(file, 7, 50));
    w.write(file, 0, 100);

    assert_eq!([w.run(extension(file, 101)), w.put_as(bucket, "k", 1, 7)], [REFUSED, REFUSED]);
    assert!(matches!(w.put_as(bucket, "k", 500, 8), Reply::Put { .. }));
    let other = w.look(root, "k").unwrap().ino;
    assert_eq!(w.run(chown(other, 7, 50)), REFUSED);
    assert!(matches!(w.put_as(bucket, "f", 100, 8), Reply::Put { .. }), "a replacement keeps the owner, and fits");
    assert_eq!(w.put_as(bucket, "f", 101, 8), REFUSED);
    w.reap_all(16);

    let file = w.look(root, "f").unwrap().ino;
    w.write(file, 100, 50);
    w.attr_of(Command::Link { dir: root, name: name("g"), ino: file });
    assert_eq!([User(7), User(8), Group(50)].map(|owner| w.used_by(bucket, owner)), [(150, 1), (500, 1), (650, 2)]);
    w.attr_of(chown(file, 7, 51));
    w.remove("f");
    w.remove("g");
    assert_eq!(w.used_by(bucket, User(7)), (150, 1), "it may be open");
    w.reap_all(16);
    assert_eq!(w.used_by(bucket, User(7)), (0, 0));
}

#[test]
fn a_released_orphan_counts_again_when_it_grows_or_gets_a_name() {
    let mut w = World::new();
    let (root, bucket) = (w.tree.root, w.tree.id);
    w.limit_owner(bucket, DefaultUser, 100, 0);
    let (named, ino) = (w.file(root, "named"), w.ino());
    w.attr_of(Command::CreateUnnamed { dir: root, ino, mode: 0o600, owner: OWNER });
    w.write(ino, 0, 60);
    let release = Command::Quota(QuotaChange::Release { inos: vec![ino, named, InodeId(u64::MAX)] });

    assert_eq!(w.serve(release.clone()), Reply::Done);
    assert_eq!((w.used_by(bucket, User(OWNER.uid)), w.used(bucket)), ((0, 1), (0, 1)));
    assert_eq!(w.run(extension(ino, 101)), REFUSED);
    w.write(ino, 60, 10);
    assert_eq!(w.used_by(bucket, User(OWNER.uid)), (70, 2));

    w.serve(release);
    w.attr_of(Command::Link { dir: root, name: name("f"), ino });
    w.remove("f");
    assert_eq!(w.used_by(bucket, User(OWNER.uid)), (70, 2));
}

#[test]
fn the_default_spares_root_and_an_exempt_user_and_a_group_limits_all_its_members() {
    let mut w = World::new();
    let bucket = w.tree.id;
    w.limit_owner(bucket, DefaultUser, 10, 0);
    w.limit_owner(bucket, User(2), UNLIMITED, 0);
    let is_refused = |w: &mut World, uid: u32| w.put_as(bucket, &format!("of{uid}"), 11, uid) == REFUSED;
    assert_eq!([0, 1, 2].map(|uid| is_refused(&mut w, uid)), [false, true, false]);

    w.limit_owner(bucket, Group(50), 0, 2);
    assert_eq!(w.put_as(bucket, "third", 1, 0), REFUSED);
    let upload = w.begin_counted_upload(bucket, "parts");
    assert!(matches!(w.run(empty_part(bucket, upload, 1, 11)), Reply::Part { .. }));
    w.limit_owner(bucket, User(OWNER.uid), 10, 0);
    let ino = w.ino();
    assert_eq!(w.run(completion(bucket, upload, ino)), REFUSED);
}

#[test]
fn old_versions_count_for_no_owner_in_either_shape() {
    for shape in [Shape::Tree, Shape::Flat] {
        let mut w = World::new();
        let bucket = w.bucket("kept", shape).id;
        w.protect(bucket, ProtectionChange::EnableVersioning);
        for _ in 0..3 {
            w.put_as(bucket, "k", 10, 7);
        }
        w.limit_owner(bucket, User(7), 10, 0);
        assert!(w.count_all() > 1);

        assert!(matches!(w.put_as(bucket, "k", 10, 7), Reply::PutVersion { .. }), "{shape:?}");
        assert_eq!((w.used_by(bucket, User(7)), w.used(bucket).0), ((10, 1), 40), "{shape:?}");
        assert_eq!(w.put_as(bucket, "other", 1, 7), REFUSED);
        w.run(Command::DeleteObject { bucket, key: name("k"), condition: Condition::default() });
        assert_eq!(w.used_by(bucket, User(7)), (0, 0), "{shape:?}");
    }
}

#[test]
fn only_a_bucket_with_such_a_quota_has_rows_and_they_leave_in_bounded_steps() {
    let mut w = World::new();
    let (root, bucket) = (w.tree.root, w.tree.id);
    let before = w.kv.get(&keys::account(bucket, ProjectId::NONE)).unwrap();
    w.limit_owner(bucket, Group(1), 1, 1);
    w.limit_owner(bucket, Group(1), 0, 0);
    assert_eq!((w.owner_rows(), w.kv.get(&keys::account(bucket, ProjectId::NONE)).unwrap()), (0, before));

    let other = w.bucket("other", Shape::Flat).id;
    w.limit_owner(other, DefaultUser, 1, 1);
    w.checked = false;
    let count = STEP_ROWS as u32 / 2 + 2;
    for id in 0..count {
        let file = w.file(root, &id.to_string());
        w.attr_of(chown(file, id, id));
    }
    assert_eq!(w.owner_rows(), 2);
    w.run(Command::DeleteBucket { name: name("other") });
    assert_eq!(w.owner_rows(), 0);

    w.limit_owner(bucket, DefaultUser, 1, 1);
    w.count_all();
    w.limit_owner(bucket, DefaultUser, 0, 0);
    assert_eq!((w.owner_rows(), check(&w.kv)), (1 + 4, vec![]));
    // The next census must not add to what is left.
    w.limit_owner(bucket, DefaultUser, 1, 1);
    w.count_all();
    assert_eq!((w.owner_rows(), check(&w.kv)), (2 + 2 * count as usize, vec![]));
    let page = owners::list(&w.kv, bucket, User(count - 1), 2).unwrap();
    assert_eq!(
        Vec::from_iter(page.iter().map(|quota| (quota.owner, quota.usage.limits.files))),
        [(User(count - 1), Some(1)), (Group(0), None)]
    );
}

#[test]
fn a_refused_change_leaves_nothing_and_check_finds_a_wrong_counter() {
    let mut old = World::at_level(FormatLevel::V7);
    assert_eq!(old.serve(limiting(old.tree.id, User(1), 1, 1)), Reply::Error(MetaError::NeedsUpgrade));

    let mut w = World::new();
    let bucket = w.tree.id;
    let changes = (0..=OWNER_QUOTAS_MAX).map(|uid| OwnerLimits { owner: User(uid), bytes: Some(1), files: None }).collect();
    assert!(matches!(w.serve(Command::Quota(QuotaChange::SetOwners { bucket, changes })), Reply::Error(MetaError::Invalid(_))));
    assert_eq!(w.owner_rows(), 0);

    w.limit_owner(bucket, DefaultUser, 100, 0);
    w.put_as(bucket, "k", 5, 7);
    let row = w.kv.get(&keys::owner_usage(bucket, User(7))).unwrap().unwrap();
    w.kv.delete(&keys::owner_usage(bucket, User(7)));
    w.kv.put(&keys::owner_usage(bucket, User(8)), row);
    let complaints = check(&w.kv);
    assert!(complaints.len() == 2 && complaints.iter().all(|text| text.starts_with("the usage of user")), "{complaints:?}");
}

#[test]
fn each_owner_s_usage_equals_a_walk_of_the_tree_after_random_commands() {
    let (mut refused, mut during_census) = (0, 0);
    for seed in 0..6 {
        let (mut w, mut rng, mut uploads) = (World::new(), Rng::new(seed), Vec::new());
        let bucket = w.tree.id;
        if seed % 2 == 1 {
            w.protect(bucket, ProtectionChange::EnableVersioning);
        }
        for round in 0..300 {
            w.checked = round % 4 == 0;
            if round % 100 == 50 {
                w.limit_owner(bucket, DefaultUser, 0, 0);
                w.limit_owner(bucket, DefaultUser, 400, 0);
            }
            let names = random::tree(&w, w.tree.root, "");
            if rng.below(4) == 0 && !names.is_empty() {
                refused += usize::from(w.run(chown(rng.pick(&names).1.ino, rng.below(3) as u32, rng.below(3) as u32)) == REFUSED);
            }
            random::step(&mut w, &mut rng, &mut uploads, true);
            if rng.below(4) == 0 {
                w.count_once();
            }
            during_census += usize::from(owners::is_counting(&w.kv, bucket).unwrap());
        }

        w.reap_all(16);
        w.count_all();
        assert_eq!(check(&w.kv), Vec::<String>::new(), "seed {seed}");
        let names = random::tree(&w, w.tree.root, "");
        for owner in [0, 1, 2, OWNER.uid].map(User).into_iter().chain([0, 1, 2, OWNER.gid].map(Group)) {
            let is_own = |attr: &Attr| QuotaOwner::both(Owner { uid: attr.uid, gid: attr.gid }).contains(&owner);
            let own = Vec::from_iter(names.iter().filter(|(_, attr)| is_own(attr)).cloned());
            assert_eq!(w.used_by(bucket, owner), random::sum(&own), "seed {seed}, {owner}");
        }
    }
    assert!(refused > 0 && during_census > 200, "{refused} {during_census}");
}

#[test]
fn the_owners_of_a_flat_bucket_have_its_current_objects_after_random_changes_of_versions() {
    const KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];
    for seed in 0..6 {
        let (mut w, mut rng) = (World::new(), Rng::new(seed));
        let bucket = w.bucket("flat", Shape::Flat).id;
        let mut versions = Vec::new();
        for round in 0..200 {
            if round % 60 == 30 {
                w.limit_owner(bucket, DefaultUser, 0, 0);
                w.limit_owner(bucket, DefaultUser, UNLIMITED, 0);
            }
            let key = *rng.pick(&KEYS);
            let reply = match rng.below(12) {
                0 => w.run(Command::Protect { bucket, change: ProtectionChange::SuspendVersioning }),
                1 | 2 => w.run(Command::Protect { bucket, change: ProtectionChange::EnableVersioning }),
                3 => w.run(Command::DeleteObject { bucket, key: name(key), condition: Condition::default() }),
                4..=6 if !versions.is_empty() => {
                    let (key, id) = versions.swap_remove(rng.below(versions.len() as u64) as usize);
                    w.remove_version(bucket, key, id, Governance::Respect)
                }
                _ => w.put_as(bucket, key, 1 + rng.below(50) as u32, rng.below(3) as u32),
            };
            if let Reply::PutVersion { version: Some(id), .. } | Reply::MarkerAdded(id) = reply {
                versions.push((key, id));
            }
            w.count_once();
        }

        w.reap_all(16);
        w.count_all();
        let current = Vec::from_iter(KEYS.iter().filter_map(|key| w.resolve(bucket, key).ok()).map(|(attr, _)| (String::new(), attr)));
        for uid in 0..3 {
            let own = Vec::from_iter(current.iter().filter(|(_, attr)| attr.uid == uid).cloned());
            assert_eq!(w.used_by(bucket, User(uid)), random::sum(&own), "seed {seed}, user {uid}");
        }
    }
}
