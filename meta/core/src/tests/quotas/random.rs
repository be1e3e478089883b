//! Random commands across an upgrade, with quotas that come and go. In the end the counters must equal a walk of the namespace.

use super::{completion, empty_part, extension, moving};
use crate::read;
use crate::tests::rng::Rng;
use crate::tests::world::{OWNER, World, name};
use crate::tracking::quota;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::meta::*;
use holdfast_objstore_proto::{InodeId, UploadId};
use std::collections::BTreeMap;

const NAMES: [&str; 4] = ["a", "b", "c", "d"];

/// Every name below `dir`, by path.
pub(super) fn tree(w: &World, dir: InodeId, prefix: &str) -> Vec<(String, Attr)> {
    let mut found = Vec::new();
    for (entry, attr) in read::readdir(&w.kv, dir, 0, usize::MAX).unwrap().unwrap() {
        let path = format!("{prefix}{}", String::from_utf8_lossy(&entry.name));
        if attr.kind == Kind::Dir {
            found.extend(tree(w, attr.ino, &format!("{path}/")));
        }
        found.push((path, attr));
    }
    found
}

pub(super) fn sum(names: &[(String, Attr)]) -> (u64, u64) {
    let sizes: BTreeMap<InodeId, u64> =
        names.iter().map(|(_, attr)| (attr.ino, if attr.kind == Kind::File { attr.size } else { 0 })).collect();
    (sizes.values().sum(), sizes.len() as u64)
}

/// Hard links are left out unless `links`, because a file with names on both sides of a border belongs to only one.
pub(super) fn step(w: &mut World, rng: &mut Rng, uploads: &mut Vec<UploadId>, links: bool) -> Reply {
    let (bucket, all) = (w.tree.id, tree(w, w.tree.root, ""));
    let mut dirs = vec![(String::new(), w.tree.root)];
    dirs.extend(all.iter().filter(|(_, attr)| attr.kind == Kind::Dir).map(|(path, attr)| (path.clone(), attr.ino)));
    let files: Vec<InodeId> = all.iter().filter(|(_, attr)| attr.kind == Kind::File).map(|(_, attr)| attr.ino).collect();

    let ((path, dir), other, entry, size) = (rng.pick(&dirs).clone(), rng.pick(&dirs).1, *rng.pick(&NAMES), 1 + rng.below(100));
    let key = format!("{path}/{entry}").trim_start_matches('/').to_string();
    let (file, upload) = ((!files.is_empty()).then(|| *rng.pick(&files)), (!uploads.is_empty()).then(|| *rng.pick(uploads)));

    let command = match (rng.below(20), file, upload) {
        (0, Some(file), _) => Command::Publish(w.publish(file, &[(rng.below(100), size as u32)])),
        (1, Some(ino), _) => Command::Truncate { ino, number: w.attr(ino).number + 1, size, mtime: 0 },
        (2, Some(file), _) => extension(file, size),
        (3, Some(ino), _) if links => Command::Link { dir, name: name(entry), ino },
        (4, Some(ino), _) if links => Command::Batch(vec![Step { at: 0, change: Change::Link { dir, name: name(entry), ino } }]),
        (5, ..) => Command::Unlink { dir, name: name(entry) },
        (6, ..) => Command::Rmdir { dir, name: name(entry) },
        (7, ..) => moving(dir, entry, other, NAMES[rng.below(4) as usize]),
        (8, ..) => Command::Rename { from_dir: dir, from: name(entry), to_dir: other, to: name("a"), mode: RenameMode::Exchange },
        (9, ..) => Command::PutObject(w.put(bucket, &key, size as u32)),
        (10, ..) => Command::DeleteObject { bucket, key: name(&key), condition: Condition::default() },
        (11, ..) => Command::CreateUpload { bucket, key: name(&key), info: Default::default() },
        (12, _, Some(upload)) => empty_part(bucket, upload, 1 + rng.below(2) as u16, size),
        (13, _, Some(upload)) => completion(bucket, upload, w.ino()),
        (14, ..) => Command::CreateUnnamed { dir, ino: w.ino(), mode: 0, owner: OWNER },
        (15, ..) => return w.try_limit(&path, rng.below(3) * 300, rng.below(2) * 20),
        (16, ..) => {
            w.reap_all(1);
            w.count_once();
            return w.serve(Command::Snapshot(SnapshotChange::Create { bucket, name: name(entry), scheduled: None }));
        }
        (n, ..) => w.create(dir, entry, if n % 2 == 0 { Kind::File } else { Kind::Dir }),
    };

    let reply = w.run(command);
    if let Reply::Upload(id) = reply {
        uploads.push(id);
    }
    reply
}

#[test]
fn the_counters_equal_a_recount_after_random_commands() {
    let (mut refused, mut crossing, mut compared) = (0, 0, 0);
    for seed in 0..8 {
        let (mut w, mut rng, mut uploads, links) = (World::at_level(FormatLevel::V2), Rng::new(seed), Vec::new(), seed % 2 == 0);

        for round in 0..400 {
            if round == seed * 10 {
                w.serve(Command::RaiseFormatLevel { level: if links { 4 } else { 3 } });
            }
            w.checked = round % 4 == 0;
            let reply = step(&mut w, &mut rng, &mut uploads, links);
            refused += usize::from(reply == Reply::Error(MetaError::QuotaExceeded));
            crossing += usize::from(reply == Reply::Error(MetaError::CrossesQuota));
        }

        w.checked = true;
        for upload in uploads {
            w.run(Command::AbortUpload { bucket: w.tree.id, upload });
        }
        w.reap_all(16);
        w.count_all();

        assert_eq!(w.used(w.tree.id), sum(&tree(&w, w.tree.root, "")), "seed {seed}");
        for (_, _, account) in quota::accounts(&w.kv, None).unwrap().into_iter().skip(1).filter(|_| !links) {
            assert_eq!(w.used_below(account.root), Some(sum(&tree(&w, account.root, ""))), "seed {seed}");
            compared += 1;
        }
    }

    assert!(refused > 0 && crossing > 0 && compared > 0, "{refused} {crossing} {compared}");
}
