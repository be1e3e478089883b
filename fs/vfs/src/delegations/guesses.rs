//! Lets a walk ask for many files at once: after a few misses, a remote mount asks for the following entries too.
//!
//! [`Walk`] decides when to guess and how much. A guess never recalls another client, and never waits for one.

use crate::delegations::Delegations;
use crate::delegations::acquire::Acquiring;
use crate::delegations::recent::Granting;
use crate::delegations::walk::{Plan, Position, Walk};
use crate::inode::{Inode, State};
use crate::tables::session::Session;
use crate::types::Result;
use holdfast_meta_client::{Grant, Guess, GuessReply, PREFETCH_MAX, Use};
use holdfast_objstore_base::failpoint;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Attr, Kind};
use parking_lot::MutexGuard;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(crate) use crate::delegations::walk::Want;

/// A guess of attributes is a further request if the inode of its miss is refused. Fewer other inodes are not worth that.
const DESCRIBED_MIN: usize = 3;

#[derive(Default)]
pub(crate) struct Guessed {
    /// The next entry of the page that listed the inode. The last leads to the first. Without it, the next inode number is the guess.
    pub next: Option<InodeId>,
    /// By [`Want`]: it was guessed, and has not been used since.
    unused: [bool; 3],
    /// A request for its map is unanswered.
    pub is_map_coming: bool,
    /// A guess did not get this directory's write delegation. Hints free no directory, so another guess would fail too.
    is_refused: bool,
    /// What the directory's guessed listing has cost, until a program enters it.
    pub listed_entries: u16,
    /// The boot time, in seconds, until which hints to return (0) or to downgrade (1) the delegation are ignored.
    pub ignores_hints_until_s: [u32; 2],
}

impl State {
    fn is_reader(&self) -> bool {
        self.lease.may_cache() && !self.lease.may_buffer() && !self.lease.is_acquiring()
    }

    fn may_guess_write(&self) -> bool {
        let guessed = &self.session.guessed;
        self.is_reader() && !guessed.is_refused && !guessed.unused[Want::Write as usize]
    }

    /// A region has its own credit, so it may repeat a guess that an earlier walk did not use.
    pub(super) fn may_guess_in_region(&self) -> bool {
        self.is_reader() && self.opens == 0 && !self.session.guessed.is_refused
    }

    fn may_guess_open(&self) -> bool {
        self.is_reader() && self.opens == 0
    }

    /// Whether a guess may ask for the attributes. An open or contended file is in the middle of somebody's work.
    pub(crate) fn may_guess_attributes(&self) -> bool {
        self.attr.is_none() && self.opens == 0 && self.lease.share().is_none() && !self.session.is_contended()
    }

    pub(crate) fn is_unused_guess(&self, want: Want) -> bool {
        self.session.guessed.unused[want as usize]
    }
}

impl Delegations {
    /// It may be locked under an inode's lock.
    pub(crate) fn walk(&self) -> MutexGuard<'_, Walk> {
        self.walk.lock()
    }

    /// The same for an event that continues the walk.
    pub(crate) fn walk_on(&self) -> MutexGuard<'_, Walk> {
        let mut walk = self.walk.lock();
        walk.advance(self.tables.clock.boot_ns());
        walk
    }

    pub(crate) fn note_guess(&self, st: &mut State, want: Want) {
        st.session.guessed.unused[want as usize] = true;
        self.tables.metrics().vfs_guesses.inc();
        self.walk().spend(want);
    }

    pub(crate) fn note_use(&self, st: &mut State, want: Want) {
        if std::mem::take(&mut st.session.guessed.unused[want as usize]) {
            self.tables.metrics().vfs_guesses_used.inc();
            let file = st.attr.as_ref().filter(|attr| attr.kind != Kind::Dir);
            let mut walk = self.walk_on();
            walk.used(want, file.map(|attr| Position { ino: attr.ino, next: st.session.guessed.next }));
            if want == Want::Write {
                walk.earn_region();
            }
        }
    }

    /// Whether a lookup should ask for the map too.
    pub(crate) fn expects_read(&self) -> bool {
        self.tables.leased && self.walk().credit(Want::Map) > 0
    }

    /// Notes that a program has to wait for the leader because of `inode`.
    pub(crate) fn plan_guess(&self, inode: &Inode, want: Want) -> Plan {
        if !self.tables.leased {
            return Plan::default();
        }
        if inode.kind == Kind::Dir {
            return Plan { count: self.walk_on().miss(want), ..Plan::default() };
        }

        let next = inode.state.lock().session.guessed.next;
        self.walk_on().miss_at(want, Position { ino: inode.ino, next })
    }

    /// The inodes after `inode` that `choose` accepts, as many as the plan allows.
    pub(crate) fn following(&self, inode: &Inode, plan: Plan, choose: impl Fn(&mut State) -> bool) -> Vec<Arc<Inode>> {
        let after = |inode: &Inode, st: &State| {
            st.session.guessed.next.filter(|_| !plan.is_by_number).unwrap_or(InodeId(inode.ino.0.wrapping_add(1)))
        };

        let mut next = after(inode, &inode.state.lock());
        let mut seen = BTreeSet::from([inode.ino]);
        let mut chosen = Vec::new();
        while chosen.len() < plan.count && seen.len() < PREFETCH_MAX {
            let is_new = seen.insert(next);
            let Some(sibling) = self.tables.cached_inode(next).filter(|_| is_new) else { break };
            let mut st = sibling.state.lock();
            next = after(&sibling, &st);
            if choose(&mut st) {
                chosen.push(sibling.clone());
            }
        }
        chosen
    }

    /// An error leaves the reply empty. If it concerns the program, its own request meets it again.
    pub(crate) async fn ask_guess(&self, s: &Session, guess: Guess) -> GuessReply {
        s.meta.guess(guess).await.map_err(|e| self.meta_error(s, e)).unwrap_or_default()
    }

    /// Keeps an inode that no program has asked for yet.
    pub(crate) fn accept_entry(&self, s: &Session, granting: &Granting<'_>, attr: &Attr, grant: Grant) -> Arc<Inode> {
        let inode = self.tables.looked_up(attr.ino, attr.kind);
        self.granted(s, granting, &inode, attr, grant, Use::Read);
        // It stays cached for the lookup that usually follows.
        inode.state.lock().remove_lookups(1);
        inode
    }

    // ---- attributes ----

    /// Asks for the attributes of `missed` together with those of `others`. Returns the inodes that it got.
    pub(crate) async fn describe(&self, s: &Session, missed: InodeId, mut others: Vec<InodeId>, plan: Plan) -> Vec<Arc<Inode>> {
        if others.len() < DESCRIBED_MIN {
            return Vec::new();
        }
        others.truncate(PREFETCH_MAX - 1);

        let granting = self.granting();
        let inos = Vec::from_iter([missed].into_iter().chain(others.iter().copied()));
        let reply = self.ask_guess(s, Guess::Attributes { inos, sends_hints: plan.sends_hints }).await;

        let described = Vec::from_iter(reply.inodes.iter().map(|(attr, grant)| self.accept_entry(s, &granting, attr, *grant)));
        for inode in described.iter().filter(|inode| inode.ino != missed) {
            self.note_guess(&mut inode.state.lock(), Want::Name);
        }

        let got = BTreeSet::from_iter(described.iter().map(|inode| inode.ino));
        self.walk().answered(Want::Name, got.contains(&missed), others.into_iter().filter(|ino| !got.contains(ino)).collect());
        described
    }

    // ---- write delegations ----

    /// Asks once for the write delegation of `inode`. In a walk, it also asks for those of the following entries.
    pub(crate) async fn request_write(&self, s: &Session, inode: &Inode) -> Result<()> {
        let may_guess = {
            let mut st = inode.state.lock();
            let is_refused = std::mem::take(&mut st.session.guessed.is_refused);
            st.lease.may_cache() && !is_refused
        };
        let plan = if may_guess { self.plan_guess(inode, Want::Write) } else { Plan::default() };

        let region = if may_guess && self.tables.leased { self.plan_region(inode) } else { Vec::new() };
        let is_region = !region.is_empty();
        let guesses = if is_region || plan.count == 0 { region } else { self.following(inode, plan, |st| st.may_guess_write()) };
        if !guesses.is_empty() {
            Box::pin(self.upgrade_all(s, Some(inode), &guesses, plan.sends_hints)).await?;

            let has_own = inode.state.lock().lease.may_buffer();
            if is_region {
                self.walk().region_answered(guesses.len(), has_own);
            } else if inode.kind != Kind::Dir {
                let refused = guesses.iter().filter(|guess| guess.kind != Kind::Dir && !guess.state.lock().lease.may_buffer());
                let refused = refused.map(|guess| guess.ino).collect();
                self.walk().answered(Want::Write, has_own, refused);
            }
            if has_own {
                return Ok(());
            }
        }

        self.request(s, inode, Use::Write).await.map(drop)
    }

    /// Notes a miss of the write delegation of `inode`. Returns the region to ask for with it, if any.
    fn plan_region(&self, inode: &Inode) -> Vec<Arc<Inode>> {
        let count = {
            let mut walk = self.walk();
            walk.earn_region();
            if inode.kind == Kind::Dir { walk.miss_directory() } else { 0 }
        };
        if count == 0 {
            return Vec::new();
        }

        // A file can have several names there.
        let region = BTreeMap::from_iter(self.region(inode, count).into_iter().map(|inode| (inode.ino, inode)));
        region.into_values().collect()
    }

    /// Asks for the write delegations of files that a guess has just brought.
    pub(crate) async fn guess_upgrades(&self, s: &Session, inodes: &[Arc<Inode>]) {
        let files = inodes.iter().filter(|inode| inode.kind != Kind::Dir && inode.state.lock().may_guess_write());
        let files = Vec::from_iter(files.take(PREFETCH_MAX).cloned());
        if !files.is_empty() {
            let sends_hints = self.walk().sends_hints(Want::Write);
            // The program's own request meets an error again.
            let _ = self.upgrade_all(s, None, &files, sends_hints).await;
        }
    }

    /// For an open for writing. In a run of those, it asks for this file and the next ones at once. Returns the files that it got.
    pub(crate) async fn guess_opens(&self, s: &Session, inode: &Arc<Inode>) -> Vec<Arc<Inode>> {
        if !self.tables.leased {
            return Vec::new();
        }

        let (next, is_miss) = {
            let st = inode.state.lock();
            (st.session.guessed.next, st.is_reader() && !st.lease.is_recalled() && !st.namespace.is_changing())
        };
        let plan = self.walk_on().open_at(Position { ino: inode.ino, next });
        if !is_miss || plan.count == 0 {
            return Vec::new();
        }

        let mut files = self.following(inode, plan, |_| true);
        files.retain(|file| file.kind == Kind::File && file.state.lock().may_guess_open());
        if files.is_empty() {
            return files;
        }
        files.push(inode.clone());

        let acquiring = Vec::from_iter(files.iter().map(|file| Acquiring::begin(file)));
        let granting = self.granting();
        let reply = self.ask_guess(s, Guess::Opens { inos: files.iter().map(|file| file.ino).collect() }).await;

        let mut granted = Vec::new();
        for (attr, grant) in reply.inodes {
            let Some(file) = files.iter().find(|file| file.ino == attr.ino) else { continue };
            self.acquired(s, &granting, file, attr, grant, Use::Write);
            granted.push(file.clone());
        }
        drop(acquiring);

        failpoint::reached("vfs.opens_guessed");
        self.walk().opens_answered(granted.iter().any(|file| file.ino == inode.ino));
        granted
    }

    async fn upgrade_all(&self, s: &Session, missed: Option<&Inode>, guesses: &[Arc<Inode>], sends_hints: bool) -> Result<()> {
        let inodes = Vec::from_iter(missed.into_iter().chain(guesses.iter().map(|guess| &**guess)));
        let _acquiring = Vec::from_iter(inodes.iter().map(|inode| Acquiring::begin(inode)));
        let granting = self.granting();

        let inos = Vec::from_iter(inodes.iter().map(|inode| inode.ino));
        let granted = if sends_hints {
            self.ask_guess(s, Guess::Upgrades { inos }).await.inodes
        } else {
            let files = s.meta.prefetch(inos, Use::Write).await.map_err(|e| self.meta_error(s, e))?;
            files.into_iter().map(|file| (file.attr, file.grant)).collect()
        };

        let mut granted = BTreeMap::from_iter(granted.into_iter().map(|(attr, grant)| (attr.ino, (attr, grant))));
        for inode in inodes {
            if let Some((attr, grant)) = granted.remove(&inode.ino) {
                self.acquired(s, &granting, inode, attr, grant, Use::Write);
            }
        }

        for guess in guesses {
            let mut st = guess.state.lock();
            if st.lease.may_buffer() {
                self.note_guess(&mut st, Want::Write);
            } else {
                st.session.guessed.is_refused = guess.kind == Kind::Dir;
            }
        }
        Ok(())
    }
}
