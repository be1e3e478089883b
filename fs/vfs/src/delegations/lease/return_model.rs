//! Explores every interleaving of a return: one name, a mount that writes it and is evicted, another client, and two attempts to return.
//!
//! The leader's [`Row`] is the shipped state machine. One row and one change counter stand for the directory and the file.
//! A batch that was sent can be committed until the eviction, and its reply can be lost.

use holdfast_meta_core::lease::{Answer, Ask, Asker, Hold, Row, Using};
use holdfast_objstore_proto::SessionId;
use std::collections::{HashSet, VecDeque};

const MOUNT: SessionId = SessionId(1);
const OTHER: Asker = Asker { session: SessionId(2), caching: false };
const RETURNER: Asker = Asker { session: SessionId(3), caching: true };
const OTHERS_MAX: u8 = 2;
const ATTEMPTS_MAX: u8 = 2;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Bug {
    /// The return asks only whether the name is free, or still has the mount's file.
    SkipCounter,
    /// It compares the counter before it has the delegation.
    CheckBeforeHold,
    /// The leader takes its batch without the delegation.
    CommitWithoutHold,
    /// The mount counts the steps that it has sent, and not those that were acknowledged.
    CountSentSteps,
    RepeatRemoval,
    IgnoreDismissal,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum File {
    Old,
    Created,
    Written,
    /// The other client has written it.
    Theirs,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Step {
    Unlink,
    Create,
    Publish,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Attempt {
    #[default]
    Idle,
    /// It has seen an unchanged counter.
    Checked,
    Holding,
}

#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct World {
    // The leader.
    row: Row,
    file: Option<File>,
    counter: u8,
    is_evicted: bool,
    is_dismissed: bool,
    // The mount. It has closed the file, and these steps are not acknowledged.
    steps: Vec<Step>,
    sent: usize,
    is_applied: bool,
    version: u8,
    has_archive: bool,
    attempt: Attempt,
    // The history.
    attempts: u8,
    others: u8,
    was_whole: bool,
    has_returned: bool,
    finding: Option<&'static str>,
}

impl World {
    fn new(file: Option<File>, steps: &[Step]) -> Self {
        let mut world = World { file, steps: steps.to_vec(), ..World::default() };
        world.row.insert(Hold::new(MOUNT, Using::Write, 1));
        world
    }

    fn apply(&mut self, steps: &[Step]) {
        for step in steps {
            self.file = match (step, self.file) {
                (Step::Unlink, _) => None,
                (Step::Create, Some(_)) | (Step::Publish, None) => return,
                (Step::Create, None) => Some(File::Created),
                (Step::Publish, Some(_)) => Some(File::Written),
            };
            self.counter += 1;
        }
        self.was_whole |= self.file == Some(File::Written);
    }

    fn acknowledge(&mut self) {
        self.version += self.sent as u8;
        self.steps.drain(..self.sent);
        (self.sent, self.is_applied) = (0, false);
    }

    fn evict(&mut self, is_dismissed: bool, bug: Option<Bug>) {
        self.version += if bug == Some(Bug::CountSentSteps) { self.sent as u8 } else { 0 };
        (self.is_evicted, self.is_dismissed, self.has_archive) = (true, is_dismissed, !self.steps.is_empty());
        self.row = Row::default();
    }

    /// The returning session answers no recall while it holds the delegation. Its eviction ends the wait.
    fn intrude(&mut self, file: Option<File>) {
        if self.row.ask(OTHER, Ask::Change, None) == Answer::Through {
            (self.file, self.counter, self.others) = (file, self.counter + 1, self.others + 1);
        }
    }

    fn is_unchanged(&self, bug: Option<Bug>) -> bool {
        self.counter == self.version || bug == Some(Bug::SkipCounter)
    }

    fn hold(&mut self, bug: Option<Bug>) {
        if let Answer::Granted { .. } = self.row.ask(RETURNER, Ask::Delegate, Some(2)) {
            let is_allowed = !self.is_dismissed || bug == Some(Bug::IgnoreDismissal);
            let is_unchanged = self.is_unchanged(bug) || bug == Some(Bug::CheckBeforeHold);
            if is_allowed && is_unchanged { self.attempt = Attempt::Holding } else { self.end_attempt() }
        }
    }

    fn commit_return(&mut self, bug: Option<Bug>) {
        if self.row.writer() == Some(RETURNER.session) || bug == Some(Bug::CommitWithoutHold) {
            let (before, steps) = ((self.file, self.counter), self.steps.clone());
            self.apply(&steps);

            self.has_returned |= self.counter != before.1;
            self.finding = match before.0 {
                _ if self.counter == before.1 => None,
                Some(File::Old | File::Theirs) => Some("repeated overwrite"),
                _ if self.others > 0 => Some("return past another client"),
                _ => self.is_dismissed.then_some("return after a dismissal"),
            };
        }
        self.end_attempt();
    }

    /// The archive may outlive the attempt, as after a crash.
    fn end_attempt(&mut self) {
        (self.attempt, self.row) = (Attempt::Idle, Row::default());
    }

    fn successors(&self, bug: Option<Bug>) -> Vec<World> {
        let mut all = Vec::new();
        let mut add = |is_possible: bool, step: &dyn Fn(&mut World)| {
            if is_possible {
                let mut next = self.clone();
                step(&mut next);
                all.push(next);
            }
        };

        let lives = !self.is_evicted;
        for count in 1..=self.steps.len() {
            add(lives && self.sent == 0, &|w| w.sent = count);
        }
        add(lives && self.sent > 0 && !self.is_applied, &|w| {
            w.apply(&self.steps[..self.sent]);
            w.is_applied = true;
        });
        add(lives && self.is_applied, &World::acknowledge);
        for is_dismissed in [false, true] {
            add(lives, &|w| w.evict(is_dismissed, bug));
        }

        add(self.is_evicted && self.others < OTHERS_MAX, &|w| w.intrude(Some(File::Theirs)));
        add(self.is_evicted && self.others < OTHERS_MAX && self.file.is_some(), &|w| w.intrude(None));

        let may_return = self.has_archive && (!self.steps.contains(&Step::Unlink) || bug == Some(Bug::RepeatRemoval));
        add(may_return && self.attempt == Attempt::Idle && self.attempts < ATTEMPTS_MAX && self.is_unchanged(bug), &|w| {
            (w.attempt, w.attempts) = (Attempt::Checked, w.attempts + 1)
        });
        add(self.attempt == Attempt::Checked, &|w| w.hold(bug));
        add(self.attempt == Attempt::Holding, &|w| w.commit_return(bug));
        // The returning session is evicted, and does not know yet.
        add(self.attempt == Attempt::Holding, &|w| w.row = Row::default());
        add(self.has_archive && self.attempt == Attempt::Idle && self.file == Some(File::Written), &|w| w.has_archive = false);
        all
    }

    fn check(&self) -> Option<&'static str> {
        self.finding.or((self.is_evicted && !self.has_archive && !self.was_whole).then_some("vanished file"))
    }
}

fn explore(bug: Option<Bug>) -> HashSet<World> {
    let new_file = World::new(None, &[Step::Create, Step::Publish]);
    let replacement = World::new(Some(File::Old), &[Step::Unlink, Step::Create, Step::Publish]);

    let (mut seen, mut open) = (HashSet::new(), VecDeque::from([new_file, replacement]));
    while let Some(world) = open.pop_front() {
        open.extend(world.successors(bug).into_iter().filter(|next| seen.insert(next.clone())));
    }
    seen
}

#[test]
fn no_interleaving_of_a_return_loses_a_closed_file_or_repeats_an_overwrite() {
    let states = explore(None);

    assert_eq!(states.iter().find_map(World::check), None);
    for steps in [&[Step::Create, Step::Publish][..], &[Step::Publish]] {
        assert!(states.iter().any(|world| world.has_returned && world.steps == steps && !world.has_archive));
    }
}

#[test]
fn each_broken_variant_of_a_return_is_caught() {
    for (bug, finding) in [
        (Bug::SkipCounter, "repeated overwrite"),
        (Bug::SkipCounter, "return past another client"),
        (Bug::CheckBeforeHold, "repeated overwrite"),
        (Bug::CommitWithoutHold, "repeated overwrite"),
        (Bug::CountSentSteps, "repeated overwrite"),
        (Bug::RepeatRemoval, "repeated overwrite"),
        (Bug::IgnoreDismissal, "return after a dismissal"),
    ] {
        assert!(explore(Some(bug)).iter().any(|world| world.check() == Some(finding)), "{bug:?}");
    }
}
