//! Compares restores with the trees that a random history of several users has had.

mod sizes;

use super::team::{ALICE, BOB, CAROL, GUESTS, Node, ROOT, Rights, TEAM, Team, Tree, groups_of, how, is_below, text};
use holdfast_objstore_base::rng::Rng;
use holdfast_objstore_proto::meta::{Fate, Grantee, HistoryEntry, Kind, RestoreTarget, TimeNs, VersionRestore};
use std::collections::BTreeSet;
use std::ops::Range;

const USERS: [u32; 3] = [ALICE, BOB, CAROL];
const READ: u32 = 4;
const SEARCH: u32 = 1;

/// The kernel's check. An owner can change the mode.
fn allows(node: &Node, uid: u32, right: u32) -> bool {
    let (owner, group, mode) = node.rights;
    let mask = (mode >> 3) & 7;
    let grants = match &node.acl {
        Some(acl) if mask != 0 => Vec::from_iter(acl.grants(group)),
        _ => vec![(Grantee::Group(group), mask)],
    };
    let of =
        |who: &[Grantee]| grants.iter().filter(|(grantee, _)| who.contains(grantee)).map(|(_, rights)| rights & mask).reduce(|a, b| a | b);
    let groups = Vec::from_iter(groups_of(uid).into_iter().map(Grantee::Group));
    uid == owner || of(&[Grantee::User(uid)]).or_else(|| of(&groups)).unwrap_or(mode) & right != 0
}

/// The innermost comes first.
fn directories_above(path: &str) -> impl Iterator<Item = &str> {
    path.rmatch_indices('/').map(|(end, _)| &path[..end])
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Fact {
    Name(String),
    Contents(u64),
}

/// What each user can read in the tree.
fn readable(tree: &Tree) -> BTreeSet<(u32, Fact)> {
    let mut facts = BTreeSet::new();
    for (path, node) in tree {
        for uid in USERS.into_iter().filter(|uid| directories_above(path).all(|above| allows(&tree[above], *uid, SEARCH))) {
            if directories_above(path).next().is_none_or(|parent| allows(&tree[parent], uid, READ)) {
                facts.insert((uid, Fact::Name(path.clone())));
            }
            if node.kind == Kind::Symlink || node.kind == Kind::File && allows(node, uid, READ) {
                facts.insert((uid, Fact::Contents(node.contents)));
            }
        }
    }
    facts
}

struct History {
    team: Team,
    rng: Rng,
    steps: Vec<String>,
    moments: Vec<(TimeNs, Tree)>,
    /// What each user could read at some moment.
    seen: BTreeSet<(u32, Fact)>,
    /// Also what its owner may bring back into a directory that has been opened since.
    known: BTreeSet<(u32, Fact)>,
    snapshots: usize,
}

impl History {
    fn pick<T: Clone>(&mut self, from: &[T]) -> T {
        from[self.rng.below(from.len() as u64) as usize].clone()
    }

    fn rights(&mut self, kind: Kind) -> Rights {
        let modes: &[u32] = match kind {
            Kind::Dir => &[0o2770, 0o2770, 0o2775, 0o777, 0o755, 0o750, 0o700, 0o711, 0o705],
            _ => &[0o660, 0o660, 0o664, 0o644, 0o640, 0o600, 0o604],
        };
        (self.pick(&[ALICE, ALICE, BOB, BOB, CAROL, ROOT]), self.pick(&[TEAM, TEAM, GUESTS, ROOT]), self.pick(modes))
    }

    /// `t` and `out` themselves stay.
    fn existing(&mut self, tree: &Tree, accepts: impl Fn(&Node) -> bool) -> Option<String> {
        let paths = Vec::from_iter(tree.iter().filter(|(path, node)| path.contains('/') && accepts(node)).map(|(path, _)| path.clone()));
        (!paths.is_empty()).then(|| self.pick(&paths))
    }

    /// Few names, so that they return with other owners and kinds.
    fn vacant(&mut self, tree: &Tree) -> Option<String> {
        let mut parents =
            Vec::from_iter(tree.iter().filter(|(path, node)| node.kind == Kind::Dir && path.len() < 7).map(|(path, _)| &path[..]));
        parents.push("t");
        let path = format!("{}/{}", self.pick(&parents), self.pick(&["a", "b", "c", "d"]));
        (!tree.contains_key(&path)).then_some(path)
    }

    async fn create(&mut self, tree: &Tree) -> Option<String> {
        let path = self.vacant(tree)?;
        let kind = self.pick(&[Kind::Dir, Kind::Dir, Kind::File, Kind::File, Kind::File, Kind::Symlink]);
        let rights = self.rights(kind);
        self.team.make(&path, kind, rights).await;

        let who = self.pick(&[Grantee::User(ALICE), Grantee::User(CAROL), Grantee::Group(GUESTS)]);
        let granted = self.pick(&[0, 5, 7]);
        let has_acl = kind != Kind::Symlink && self.rng.below(5) == 0;
        if has_acl {
            self.team.grant(&path, who, granted).await;
        }
        Some(format!("make {kind:?} {path} {rights:?} {:?}", has_acl.then_some((who, granted))))
    }

    async fn change(&mut self, tree: &Tree) -> Option<String> {
        let file = self.existing(tree, |node| node.kind == Kind::File);
        let any = self.existing(tree, |_| true);

        Some(match self.rng.below(12) {
            0..=2 => self.create(tree).await?,
            3 => {
                self.team.append(file.as_ref()?).await;
                format!("append {file:?}")
            }
            4 => {
                let rights = self.rights(Kind::File);
                self.team.replace(file.as_ref()?, rights).await;
                format!("replace {file:?} {rights:?}")
            }
            5 | 6 => {
                let from = any?;
                let to = self.vacant(tree).filter(|to| !is_below(to, &from))?;
                let appends = self.rng.below(3) > 0;
                for (path, _) in tree.iter().filter(|(path, node)| appends && is_below(path, &from) && node.kind == Kind::File) {
                    self.team.append(path).await;
                }
                self.team.rename(&from, &to).await;
                format!("rename {from} {to}, after appending: {appends}")
            }
            7 => {
                let to = self.vacant(tree)?;
                self.team.append(file.as_ref()?).await;
                self.team.link(file.as_ref()?, &to).await;
                format!("append and link {file:?} {to}")
            }
            8 => {
                let path = self.existing(tree, |node| node.kind != Kind::Symlink)?;
                let rights = self.rights(tree[&path].kind);
                self.team.set_rights(&path, rights).await;
                format!("chown and chmod {path} {rights:?}")
            }
            9 | 10 => {
                self.team.remove(any.as_ref()?).await;
                format!("remove {any:?}")
            }
            _ => self.use_snapshot().await?,
        })
    }

    /// Below level 8, a directory or a link from a snapshot seems to have existed since its birth.
    async fn use_snapshot(&mut self) -> Option<String> {
        if self.snapshots == 0 || self.rng.below(3) == 0 {
            self.team.snapshot(&self.snapshots.to_string()).await;
            self.snapshots += 1;
            return Some("take a snapshot".into());
        }

        let name = self.rng.below(self.snapshots as u64).to_string();
        self.team.restore_snapshot(&name).await;
        Some(format!("restore snapshot {name}"))
    }

    async fn record(&mut self, step: String) {
        let time = self.team.rest().await;
        let tree = self.team.tree();
        self.seen.extend(readable(&tree));
        self.known.extend(readable(&tree));

        // A directory that was never removed counts with its present rights, so opening it shows what it has had.
        let before = self.moments.last().map(|(_, before)| before.clone()).unwrap_or_default();
        for (path, node) in tree.iter().filter(|(_, node)| node.kind == Kind::Dir) {
            let Some(former) = before.get(path).filter(|former| former.ino == node.ino) else { continue };
            let gains = |uid: &u32| [READ, SEARCH].iter().any(|right| allows(node, *uid, *right) && !allows(former, *uid, *right));
            for uid in USERS.into_iter().filter(gains) {
                for (path, node) in self.moments.iter().flat_map(|(_, tree)| tree).filter(|(below, _)| is_below(below, path)) {
                    self.known.extend([(uid, Fact::Name(path.clone())), (uid, Fact::Contents(node.contents))]);
                }
            }
        }

        self.steps.push(format!("{}: {step}", self.moments.len()));
        self.moments.push((time, tree));
    }

    async fn random(seed: u64) -> Self {
        let team = Team::new().await;
        for top in ["t", "out"] {
            team.dir(top, (ROOT, ROOT, 0o777)).await;
        }

        let steps = vec![format!("seed {seed}")];
        let (seen, known) = (BTreeSet::new(), BTreeSet::new());
        let mut history = Self { team, rng: Rng::new(seed), steps, moments: Vec::new(), seen, known, snapshots: 0 };
        while history.moments.len() < 30 {
            let tree = history.team.tree();
            // Files can take every name, so the first steps cannot all be creations.
            let creates = history.moments.len() < 14 && history.rng.below(10) > 0;
            let step = if creates { history.create(&tree).await } else { history.change(&tree).await };
            if let Some(step) = step {
                history.record(step).await;
            }
        }
        history
    }

    /// Whether the user could not always list the directory.
    fn may_conceal(&self, directory: &str, uid: u32) -> bool {
        let states = Vec::from_iter(self.moments.iter().filter_map(|(_, tree)| tree.get(directory)));
        states.iter().any(|node| is_closed(Some(*node), uid) || *node != states[0])
    }

    /// Restores `t`, and compares the result with one moment. With `may_add`, an earlier deletion may be undone too.
    async fn judge(&mut self, uid: u32, how: VersionRestore, moment: usize, may_add: bool) -> Vec<HistoryEntry> {
        let before = self.team.tree();
        let own = self.team.versions(uid, "t", None).await;
        let entries = self.team.versions(uid, "t", Some(how)).await;
        let after = self.team.tree();
        let wanted = &self.moments[moment].1;
        let lines = Vec::from_iter(entries.iter().map(|entry| format!("{:?} {} {:?}", entry.fate, text(&entry.path), entry.reason)));
        self.steps.push(format!("{uid} restores moment {moment} with {how:?}: {lines:#?}"));
        let story = self.steps.join("\n");

        for (path, node) in wanted.iter().filter(|(path, _)| is_below(path, "t")) {
            let has_returned = after.get(path).is_some_and(|now| (now.kind, now.contents) == (node.kind, node.contents));
            let tells = |entry: &HistoryEntry| match entry.fate {
                Some(Fate::Restored | Fate::Overwritten | Fate::Older) => false,
                _ if entry.kind == Some(Kind::Dir) && entry.sequence == 0 => is_below(path, &text(&entry.path)),
                _ => text(&entry.path) == *path,
            };
            // A directory that conceals its former names gets no second entry if its own record is skipped.
            let is_unlisted = uid != ROOT && directories_above(path).any(|above| self.may_conceal(above, uid));
            let skips_above = |entry: &HistoryEntry| entry.fate == Some(Fate::Skipped) && is_below(path, &text(&entry.path));
            let is_reported = entries.iter().any(|entry| tells(entry) || is_unlisted && skips_above(entry));
            assert!(has_returned || is_reported, "{path} differs, and the restore does not say so\n{story}");
        }
        for path in after.keys().filter(|path| !may_add && !before.contains_key(*path)) {
            assert!(wanted.contains_key(path), "{path} did not exist at that moment\n{story}");
        }
        assert!(before.keys().all(|path| after.contains_key(path)), "a name is gone\n{story}");

        for entry in &entries {
            let path = text(&entry.path);
            assert!(!entry.is_nearest, "{path} was not being written\n{story}");
            let name = (uid, Fact::Name(path.clone()));
            let leads_to_own = self.known.contains(&name) && own.iter().any(|version| is_below(&text(&version.path), &path));
            assert!(uid == ROOT || self.seen.contains(&name) || leads_to_own, "the report shows {path}\n{story}");
            if matches!(entry.fate, Some(Fate::Restored | Fate::Overwritten)) && entry.reason.is_none() {
                let has_had = |(_, tree): &(TimeNs, Tree)| tree.get(&path).is_some_and(|node| node.rights == after[&path].rights);
                assert!(self.moments.iter().any(has_had), "{path} has other rights, and the restore does not say so\n{story}");
            }
        }
        let shown = Vec::from_iter(readable(&after).difference(&self.known).cloned());
        assert!(shown.is_empty(), "the restore has opened {shown:?}\n{story}");
        entries
    }

    async fn judge_last(&mut self) -> Vec<HistoryEntry> {
        let moment = self.moments.len() - 1;
        let tree = self.moments[moment].1.clone();
        let paths = Vec::from_iter(tree.keys().filter(|path| path.starts_with("t/") && path.len() == 3).cloned());
        if paths.is_empty() {
            return Vec::new();
        }

        let top = self.pick(&paths);
        self.team.remove(&top).await;
        self.record(format!("remove {top}")).await;

        let uid = self.pick(&[ALICE, BOB, CAROL, ROOT]);
        let is_listed = |path: &str| directories_above(path).all(|above| !is_closed(tree.get(above), uid));
        let has_own = uid == ROOT || tree.iter().any(|(path, node)| is_below(path, &top) && node.rights.0 == uid && is_listed(path));
        let entries = self.judge(uid, how(RestoreTarget::Last, false), moment, !has_own).await;
        self.record("the restore".into()).await;
        entries
    }

    async fn judge_moment(&mut self) -> Vec<HistoryEntry> {
        let moment = 10 + self.rng.below(self.moments.len() as u64 - 10) as usize;
        let uid = self.pick(&[ALICE, BOB, CAROL, ROOT, ROOT]);
        let how = how(RestoreTarget::At(self.moments[moment].0), self.rng.below(2) == 0);
        let entries = self.judge(uid, how, moment, false).await;
        self.record("the restore".into()).await;
        entries
    }
}

fn is_closed(directory: Option<&Node>, uid: u32) -> bool {
    directory.is_some_and(|node| uid != ROOT && node.kind == Kind::Dir && !(allows(node, uid, READ) && allows(node, uid, SEARCH)))
}

async fn compare(seeds: Range<u64>) {
    let mut entries = Vec::new();
    for seed in seeds {
        let mut history = History::random(seed).await;
        entries.extend(history.judge_last().await);
        for _ in 0..3 {
            entries.extend(history.judge_moment().await);
        }
        history.team.check();
    }

    for fate in [Fate::Restored, Fate::Overwritten, Fate::Changed, Fate::Blocked, Fate::Skipped] {
        assert!(entries.iter().any(|entry| entry.fate == Some(fate)), "no history has led to {fate:?}");
    }
    for words in ["belongs to another user;", "cannot read this directory", "may have been private", "its former owner", "your group"] {
        assert!(entries.iter().filter_map(|entry| entry.reason.as_ref()).any(|reason| reason.contains(words)), "no reason says {words}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_restore_returns_the_moment_or_reports_each_difference_and_opens_nothing() {
    compare(0..60).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "full: more histories"]
async fn many_more_restores_follow_the_model() {
    compare(60..2000).await;
}
