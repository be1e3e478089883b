//! Differences between snapshots: examples, random changes against a comparison of whole trees, and what a diff reads.

use super::protection::yields;
use super::rig::*;
use crate::{Difference, DifferenceKind, Service};
use holdfast_meta_core::read;
use holdfast_objstore_base::sim::Rng;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::*;
use std::collections::BTreeMap;
use std::sync::Arc;

struct Scene {
    service: Arc<Service>,
    client: Client,
    root: InodeId,
}

/// For each path: the inode, and what a change of the file alters.
type Tree = BTreeMap<String, (InodeId, Kind, u32, u64)>;

impl Scene {
    async fn new() -> Self {
        let service = Service::in_memory_with(config(), Arc::new(clock()));
        let client = Client::gateway(&service).await;
        Self { root: home(&client).await, service, client }
    }

    async fn dir(&self, parent: InodeId, name: &'static str) -> InodeId {
        self.client.create(parent, name, Kind::Dir).await.unwrap().ino
    }

    async fn rename(&self, (from_dir, from): (InodeId, &'static str), (to_dir, to): (InodeId, &'static str)) -> bool {
        self.client.meta.submit(Command::Rename { from_dir, from: n(from), to_dir, to: n(to), mode: RenameMode::Replace }).await.is_ok()
    }

    async fn chmod(&self, ino: InodeId, mode: u32) {
        self.client.meta.submit(Command::SetAttr { ino, change: AttrChange { mode: Some(mode), ..Default::default() } }).await.unwrap();
    }

    async fn snapshot(&self, name: &str) {
        self.service.create_snapshot(&n("home"), name.to_string().into()).await.unwrap();
    }

    async fn diff(&self, first: &str, second: Option<&str>) -> Vec<Difference> {
        self.service.diff_snapshots(&n("home"), first.as_bytes(), second.map(str::as_bytes), None).await.unwrap().differences
    }

    async fn lines(&self, first: &str, second: Option<&str>) -> Vec<String> {
        let line = |Difference { path, kind, is_dir }| {
            let path = text(&path) + if is_dir { "/" } else { "" };
            match kind {
                DifferenceKind::Added => format!("+ {path}"),
                DifferenceKind::Removed => format!("- {path}"),
                DifferenceKind::Modified => format!("M {path}"),
                DifferenceKind::Renamed(from) => format!("R {} {path}", text(&from)),
            }
        };
        self.diff(first, second).await.into_iter().map(line).collect()
    }

    fn tree(&self) -> Tree {
        let (mut tree, mut left) = (Tree::new(), vec![(String::new(), self.root)]);
        while let Some((prefix, dir)) = left.pop() {
            for (entry, attr) in self.service.core.view(|kv| read::readdir(kv, dir, 0, usize::MAX)).unwrap() {
                let path = prefix.clone() + &text(&entry.name);
                left.extend((attr.kind == Kind::Dir).then(|| (format!("{path}/"), attr.ino)));
                tree.insert(path, (attr.ino, attr.kind, attr.mode, attr.number));
            }
        }
        tree
    }
}

fn text(name: &Name) -> String {
    String::from_utf8_lossy(name).into()
}

#[tokio::test]
async fn a_diff_lists_additions_removals_renames_and_changes_in_place() {
    let s = Scene::new().await;
    let (root, client) = (s.root, &s.client);
    let (docs, old, private) = (s.dir(root, "docs").await, s.dir(root, "old").await, s.dir(root, "private").await);
    let edited = client.file(docs, "edited").await;
    client.meta.submit(Command::Link { dir: private, name: n("link"), ino: edited }).await.unwrap();
    for (dir, name) in [(docs, "same"), (docs, "saved"), (old, "gone"), (root, "moved")] {
        client.file(dir, name).await;
    }
    s.snapshot("first").await;
    assert_eq!(s.lines("first", None).await, [""; 0]);

    client.write(edited, 10).await;
    s.chmod(private, 0o700).await;
    client.write(client.file(docs, "temporary").await, 5).await;
    s.snapshot("between").await;
    s.rename((docs, "temporary"), (docs, "saved")).await;
    client.unlink(old, "gone").await.unwrap();
    client.meta.submit(Command::Rmdir { dir: root, name: n("old") }).await.unwrap();
    let deep = s.dir(s.dir(root, "new").await, "deep").await;
    s.rename((root, "moved"), (deep, "here")).await;
    s.rename((root, "private"), (root, "secret")).await;
    let wanted = [
        "M docs/edited",
        "M docs/saved",
        "+ new/",
        "+ new/deep/",
        "R moved new/deep/here",
        "- old/",
        "- old/gone",
        "R private secret/",
        "M secret/",
        "M secret/link",
    ];
    assert_eq!(s.lines("first", None).await, wanted);
    s.snapshot("second").await;
    s.service.restore_snapshot(&n("home"), b"first", &n("")).await.unwrap().outcome.unwrap();
    s.service.delete_snapshot(&n("home"), b"between").await.unwrap();
    assert_eq!(s.lines("first", Some("second")).await, wanted);
    assert_eq!((s.lines("first", None).await, s.lines("first", Some("first")).await), (vec![], vec![]));
    assert!(matches!(s.service.diff_snapshots(&n("home"), b"second", Some(b"first"), None).await, Err(MetaError::Invalid(_))));
    assert_eq!(s.service.diff_snapshots(&n("home"), b"absent", None, None).await, Err(MetaError::NotFound));
}

/// Whether the differences account for the way from `before` to `after`.
fn check(before: &Tree, after: &Tree, differences: &[Difference]) {
    let has = |path: &str, kind: &DifferenceKind| differences.iter().any(|found| found.path == path && found.kind == *kind);
    let renames = Vec::from_iter(differences.iter().filter_map(|found| match &found.kind {
        DifferenceKind::Renamed(from) => Some((text(from), text(&found.path))),
        _ => None,
    }));

    // The innermost rename decides where a path came from, or went.
    let translate = |path: &str, pairs: Vec<(&String, &String)>| {
        let above = pairs.into_iter().filter(|(known, _)| path == *known || path.starts_with(&format!("{known}/")));
        above.max_by_key(|(known, _)| known.len()).map_or(path.to_string(), |(known, other)| format!("{other}{}", &path[known.len()..]))
    };

    for (path, now) in after {
        let former = before.get(&translate(path, renames.iter().map(|(from, to)| (to, from)).collect()));
        let is_same = former.is_some_and(|former| former == now || (now.1, former.1, former.2) == (Kind::Dir, Kind::Dir, now.2));
        assert!(is_same || has(path, &DifferenceKind::Added) || has(path, &DifferenceKind::Modified), "{path} in {differences:#?}");
    }

    for path in before.keys() {
        let stays = after.contains_key(&translate(path, renames.iter().map(|(from, to)| (from, to)).collect()));
        assert!(stays || has(path, &DifferenceKind::Removed), "{path} in {differences:#?}");
    }

    for Difference { path, kind, .. } in differences {
        let (old, new) = (before.get(&text(path)), after.get(&text(path)));
        let is_true = match kind {
            DifferenceKind::Added => new.is_some() && (old != new || !renames.is_empty()),
            DifferenceKind::Removed => old.is_some() && (old != new || !renames.is_empty()),
            DifferenceKind::Modified => new.is_some() && old != new,
            DifferenceKind::Renamed(from) => new.is_some() && before.get(&text(from)).map(|old| old.0) == new.map(|new| new.0),
        };
        assert!(is_true, "{path:?} {kind:?} in {differences:#?}");
    }
}

#[tokio::test]
async fn a_diff_agrees_with_a_comparison_of_whole_trees_after_random_changes() {
    let mut listed = 0;
    for seed in 0..8 {
        let (s, mut rng, mut snapshots) = (Scene::new().await, Rng::new(seed), Vec::new());

        for step in 0..150 {
            let tree = s.tree();
            let mut pick = |kind| {
                let all = Vec::from_iter(tree.values().filter(|entry| entry.1 == kind).map(|entry| entry.0));
                all.get(rng.below(all.len() as u64 + 1) as usize).copied()
            };
            let (dir, other, file) = (pick(Kind::Dir).unwrap_or(s.root), pick(Kind::Dir).unwrap_or(s.root), pick(Kind::File));
            let [name, to] = [(); 2].map(|()| ["a", "b", "c"][rng.below(3) as usize]);

            match (rng.below(16), file) {
                (0..3, _) => _ = s.client.create(dir, name, Kind::Dir).await,
                (3..5, _) => _ = s.client.unlink(dir, name).await,
                (5, _) => _ = s.client.meta.submit(Command::Rmdir { dir, name: n(name) }).await,
                (6..8, _) => _ = s.rename((dir, name), (other, to)).await,
                (8, Some(ino)) => _ = s.client.meta.submit(Command::Link { dir, name: n(name), ino }).await,
                (9, Some(ino)) => _ = s.client.write(ino, 10).await,
                (10, Some(ino)) => s.chmod(ino, step).await,
                (11, _) => {
                    s.snapshot(&step.to_string()).await;
                    snapshots.push((step.to_string(), tree));
                }
                (12, _) if snapshots.len() > 3 => {
                    let (name, _) = snapshots.remove(rng.below(4) as usize);
                    s.service.delete_snapshot(&n("home"), name.as_bytes()).await.unwrap();
                }
                // Each file gets data, because two empty ones with the same times are equal.
                _ => {
                    if let Ok(attr) = s.client.create(dir, name, Kind::File).await {
                        s.client.write(attr.ino, 10).await;
                    }
                }
            }
        }

        let live = s.tree();
        for (index, (first, before)) in snapshots.iter().enumerate() {
            let later = snapshots[index..].iter().map(|(second, tree)| (Some(second.as_str()), tree));
            for (second, after) in later.chain([(None, &live)]) {
                let differences = s.diff(first, second).await;
                check(before, after, &differences);
                listed += differences.len();
            }
        }
    }

    assert!(listed > 400, "{listed}");
}

#[tokio::test]
async fn what_a_diff_reads_follows_the_changes_and_not_the_bucket() {
    let mut costs = Vec::new();
    for directories in [60, 240] {
        let (s, mut places) = (Scene::new().await, Vec::new());
        for number in 0..directories {
            let dir = s.dir(s.root, format!("{number:03}").leak()).await;
            for name in 0..20 {
                places.push((dir, s.client.file(dir, name.to_string().leak()).await));
            }
        }
        s.snapshot("s").await;
        s.client.write(places[205].1, 10).await;
        s.client.unlink(places[400].0, "3").await.unwrap();
        s.client.file(places[600].0, "new").await;
        let (lines, steps) = yields(s.lines("s", None)).await;
        assert_eq!(lines, ["M 010/5", "- 020/3", "+ 030/new"]);
        costs.push(steps);
    }
    assert!(costs[0] == costs[1] && costs[0] < 30, "{costs:?}");
}

#[tokio::test]
async fn the_pages_of_a_large_diff_have_every_difference_once() {
    let s = Scene::new().await;
    s.snapshot("s").await;
    let mut dir = s.root;
    for _ in 0..100 {
        dir = s.dir(dir, "x".repeat(250).leak()).await;
    }
    let (mut after, mut depths, mut pages): (Option<Name>, _, _) = (None, Vec::new(), 0);
    while pages == 0 || after.is_some() {
        let page = s.service.diff_snapshots(&n("home"), b"s", None, after.as_deref()).await.unwrap();
        depths.extend(page.differences.iter().map(|difference| difference.path.len().div_ceil(251)));
        (after, pages) = (page.next, pages + 1);
        // The later pages belong to the first.
        s.client.file(dir, pages.to_string().leak()).await;
    }
    assert_eq!((depths, pages), (Vec::from_iter(1..=100), 3));
}
