//! Compares the sums of `holdfast du` with what each user's own walk would find after a random history.

use super::{Fact, History, READ, SEARCH, USERS, allows, directories_above};
use crate::service::tests::undelete::team::{ROOT, Team, Tree, groups_of, text};
use holdfast_meta_core::read;
use holdfast_objstore_proto::meta::{Kind, SizeCursor, SizePage, SizeQuery, SizeRequest, SizeSum, User};
use std::collections::{BTreeMap, BTreeSet};

/// All pages as one.
fn walk(team: &Team, uid: u32, depth: u32, items_max: usize) -> SizePage {
    let user = User { uid, groups: groups_of(uid), has_all_groups: true, is_root: uid == ROOT, top: team.root };
    let mut query = SizeQuery { user, request: SizeRequest { path: "".into(), depth, by_owner: true }, cursor: SizeCursor::Start };
    let mut all = SizePage::default();
    loop {
        let (page, next) = team.service.core.view(|kv| read::sizes(kv, &query, items_max)).unwrap();
        all.sums.extend(page.sums);
        all.skipped.extend(page.skipped);
        let Some(next) = next else { return all };
        query.cursor = next;
    }
}

fn by_owner(page: &SizePage) -> BTreeMap<u32, SizeSum> {
    let mut counted = BTreeSet::new();
    let mut sums = BTreeMap::<u32, SizeSum>::new();
    for (group, sum) in &page.sums {
        if group.shared.is_none_or(|ino| counted.insert(ino)) {
            sums.entry(group.uid.unwrap()).or_default().include(*sum);
        }
    }
    sums
}

/// The bytes and files of each owner, and the directories at which the walk stops.
fn expected(tree: &Tree, uid: u32) -> (BTreeMap<u32, (u64, u64)>, BTreeSet<String>) {
    let is_listable = |path: &str| uid == ROOT || allows(&tree[path], uid, READ) && allows(&tree[path], uid, SEARCH);
    let mut counted = BTreeSet::new();
    let mut sums = BTreeMap::<u32, (u64, u64)>::new();
    let mut skipped = BTreeSet::new();
    for (path, node) in tree {
        if directories_above(path).any(|above| !is_listable(above)) {
            continue;
        }

        if node.kind == Kind::Dir && !is_listable(path) {
            skipped.insert(path.clone());
        } else if node.kind != Kind::Dir && counted.insert(node.ino) {
            let sum = sums.entry(node.rights.0).or_default();
            *sum = (sum.0 + if node.kind == Kind::File { node.contents } else { 0 }, sum.1 + 1);
        }
    }
    (sums, skipped)
}

#[tokio::test(start_paused = true)]
async fn each_user_gets_the_sums_of_its_own_walk_and_no_name_that_it_could_never_see() {
    let (mut skips, mut versions) = (0, 0);
    for seed in 0..30 {
        let history = History::random(seed).await;
        let team = &history.team;
        let tree = team.tree();

        for uid in USERS.into_iter().chain([ROOT]) {
            let page = walk(team, uid, 9, 1 + seed as usize % 5);
            let sums = by_owner(&page);
            assert_eq!(sums, by_owner(&walk(team, uid, 0, 1000)), "seed {seed}: the steps and the depth change no total");

            let live = sums.iter().filter(|(_, sum)| sum.files > 0).map(|(owner, sum)| (*owner, (sum.bytes, sum.files)));
            let skipped = BTreeSet::from_iter(page.skipped.iter().map(|(path, _)| text(path)));
            skips += skipped.len();
            assert_eq!((BTreeMap::from_iter(live), skipped.clone()), expected(&tree, uid), "seed {seed}, user {uid}: {:#?}", history.steps);

            let version_bytes: u64 = sums.values().map(|sum| sum.version_bytes).sum();
            if uid == ROOT {
                let kept = team.service.read(|kv| read::keeping(kv, team.bucket)).unwrap().amount;
                assert_eq!(version_bytes, kept.bytes, "seed {seed}: the quota counts the same versions: {:#?}", history.steps);
                continue;
            }

            versions += version_bytes;
            for path in page.sums.iter().map(|(group, _)| text(&group.path)).filter(|path| !path.is_empty()) {
                let is_behind = skipped.contains(&path) || directories_above(&path).any(|above| skipped.contains(above));
                let is_known = history.known.contains(&(uid, Fact::Name(path.clone())));
                assert!(is_known && !is_behind, "seed {seed}: user {uid} learns of {path}: {:#?}", history.steps);
            }
        }
    }
    assert!(skips > 0 && versions > 0);
}
