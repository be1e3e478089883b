//! Names are linearizable over all doors and over every end of the process: there is one order of all changes of names in which
//! each took effect between its call and its answer, that explains every answer and every audit. What was not answered happened
//! before the end or never.
//!
//! A crash or an eviction may take back a suffix of a mount's changes. It never takes back a change that another client has seen or
//! that an fsync covers, nor any earlier change of that mount. While the mount waits for space, an unlink may be committed ahead of
//! the changes of other names.

use crate::history::{Answer, Audit, End, Event, Life, Op, PATHS, Ticket};
use std::collections::{BTreeMap, BTreeSet};

/// An inode, as far as it is known: one whose making nobody heard of is named by its event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Ino {
    Known(u64),
    Unheard(usize),
}

type Names = [Option<Ino>; PATHS.len()];

/// One possibility: what the names are, and which calls under way have taken effect already.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    names: Names,
    done: BTreeSet<usize>,
    /// By mount, oldest first.
    queued: BTreeMap<usize, Vec<Undo>>,
}

/// A change that may still be lost: each path with its old and new inode.
type Undo = Vec<(usize, Option<Ino>, Option<Ino>)>;

impl State {
    /// Records that `event` has taken effect and led to `names`.
    fn advance(&mut self, event: &Event, names: Names, may_lose: bool) {
        let paths = match event.op {
            _ if matches!(event.answer(), Some(Answer::Refused(_))) => Vec::new(),
            Op::Rename { from, to } if event.is_done() || names != self.names => vec![from, to],
            Op::Link { .. } if event.answer() == Some(&Answer::NotFound) => Vec::new(),
            Op::Rename { from: path, .. }
            | Op::Link { to: path, .. }
            | Op::Put { path, .. }
            | Op::Delete { path }
            | Op::Create { path }
            | Op::Unlink { path }
            | Op::Lookup { path } => vec![path],
            _ => Vec::new(),
        };
        self.queued.retain(|mount, changes| {
            let is_durable = |undo: &Undo| {
                undo.iter().any(|(path, _, new)| match event.op {
                    Op::Fsync { ino, .. } => *mount == event.client && *new == Some(Ino::Known(ino.0)),
                    _ => *mount != event.client && paths.contains(path),
                })
            };
            changes.drain(..changes.iter().rposition(is_durable).map_or(0, |last| last + 1));
            !changes.is_empty()
        });
        if may_lose && names != self.names && !matches!(event.op, Op::Put { .. } | Op::Delete { .. } | Op::Lookup { .. }) {
            self.queued.entry(event.client).or_default().push(paths.iter().map(|path| (*path, self.names[*path], names[*path])).collect());
        }
        self.names = names;
    }

    /// Records that an unlink has been committed at once. The earlier changes of its name were then committed already.
    fn pass_queue(&mut self, event: &Event, path: usize, names: Names) {
        self.advance(event, names, false);
        if let Some(changes) = self.queued.get_mut(&event.client) {
            let last = changes.iter().rposition(|undo| undo.iter().any(|(changed, ..)| *changed == path));
            changes.drain(..last.map_or(0, |last| last + 1));
        }
        self.queued.retain(|_, changes| !changes.is_empty());
    }

    /// The states in which `mount` has lost a suffix of its changes.
    fn losses(&self, mount: usize) -> Vec<State> {
        let mut state = self.clone();
        let changes = state.queued.remove(&mount).unwrap_or_default();
        let undo = |change: Undo| {
            change.into_iter().for_each(|(path, old, _)| state.names[path] = old);
            state.clone()
        };
        changes.into_iter().rev().map(undo).collect()
    }
}

/// Possibilities at one time at most: beyond it a history is too entangled to be judged, which is an error of the plan.
const STATES_MAX: usize = 50_000;

fn names_of(audit: &Audit) -> Names {
    std::array::from_fn(|path| audit.names.get(&path).map(|i| Ino::Known(i.0)))
}

pub fn check(life: &Life, after: &Audit) -> Result<(), String> {
    let heard: BTreeSet<u64> = life
        .events
        .iter()
        .filter_map(|e| match (&e.op, e.answer()) {
            (Op::Create { .. }, Some(Answer::Inode(Some(i)))) => Some(i.0),
            (Op::Put { ino, .. }, _) => Some(ino.0),
            _ => None,
        })
        .chain(life.begin.names.values().map(|i| i.0))
        .collect();
    // Calls and answers in order.
    let mut moments: BTreeMap<Ticket, (usize, bool)> = BTreeMap::new();
    for (n, e) in life.events.iter().enumerate().filter(|(_, e)| is_of_names(&e.op) || matches!(e.op, Op::Fsync { .. }) && e.is_done()) {
        moments.insert(e.called, (n, false));
        if let Some((t, answer)) = &e.answered
            && !matches!(answer, Answer::Unsure(_))
        {
            moments.insert(*t, (n, true));
        }
    }
    let mut states = BTreeSet::from([State { names: names_of(&life.begin), done: BTreeSet::new(), queued: BTreeMap::new() }]);
    let mut under_way: BTreeSet<usize> = BTreeSet::new();
    for (n, answered) in moments.into_values() {
        if !answered {
            under_way.insert(n);
            continue;
        }
        let event = &life.events[n];
        let was = states.clone();
        states = spread(states, &under_way, life, false, &heard)?;
        states.retain(|s| s.done.contains(&n));
        states = states
            .into_iter()
            .map(|mut s| {
                s.done.remove(&n);
                s
            })
            .collect();
        states = without_redundant(states, life);
        under_way.remove(&n);
        if states.is_empty() {
            let waiting: Vec<_> = under_way.iter().map(|n| &life.events[*n].op).collect();
            return Err(format!(
                "{:?} at ticket {} of client {} cannot be answered {:?}: names may be {:?}; under way: {waiting:?}",
                event.op,
                event.called,
                event.client,
                event.answer(),
                shown(&was)
            ));
        }
    }
    let ends = spread(states, &under_way, life, true, &heard)?;
    let found = names_of(after);
    if !ends.iter().any(|s| agrees(&s.names, &found, &heard)) {
        return Err(format!("after {:?} the names are {:?}; they may be {:?}", life.end, after.names, shown(&ends)));
    }
    Ok(())
}

/// An unanswered call need never take effect. A state is therefore redundant beside an equal one that has used up fewer such calls.
fn without_redundant(states: BTreeSet<State>, life: &Life) -> BTreeSet<State> {
    let mut used_by_state: BTreeMap<State, Vec<BTreeSet<usize>>> = BTreeMap::new();
    for mut state in states {
        let used = state.done.extract_if(.., |n| life.events[*n].over() == Ticket::MAX).collect();
        used_by_state.entry(state).or_default().push(used);
    }

    let mut needed = BTreeSet::new();
    for (state, sets) in &used_by_state {
        let minimal = sets.iter().filter(|used| !sets.iter().any(|other| other.len() < used.len() && other.is_subset(used)));
        needed.extend(minimal.map(|used| State { done: &state.done | used, ..state.clone() }));
    }
    needed
}

fn shown(states: &BTreeSet<State>) -> Vec<String> {
    let distinct: BTreeSet<&Names> = states.iter().map(|s| &s.names).collect();
    let one = |n: &Names| {
        let there = n.iter().enumerate().filter_map(|(p, i)| Some((PATHS[p], (*i)?)));
        there
            .map(|(p, i)| match i {
                Ino::Known(i) => format!("{p}={i}"),
                Ino::Unheard(e) => format!("{p}=event {e}"),
            })
            .collect::<Vec<_>>()
            .join(" ")
    };
    distinct.into_iter().take(6).map(one).collect()
}

fn is_of_names(op: &Op) -> bool {
    matches!(
        op,
        Op::Create { .. }
            | Op::Unlink { .. }
            | Op::Rename { .. }
            | Op::Link { .. }
            | Op::Lookup { .. }
            | Op::Put { .. }
            | Op::Delete { .. }
    )
}

fn agrees(names: &Names, found: &Names, heard: &BTreeSet<u64>) -> bool {
    names.iter().zip(found).all(|(a, b)| match (a, b) {
        (None, None) => true,
        (Some(a), Some(b)) => same(*a, *b, heard),
        _ => false,
    })
}

fn same(a: Ino, b: Ino, heard: &BTreeSet<u64>) -> bool {
    match (a, b) {
        (Ino::Known(a), Ino::Known(b)) => a == b,
        (Ino::Unheard(_), Ino::Known(i)) | (Ino::Known(i), Ino::Unheard(_)) => !heard.contains(&i),
        (Ino::Unheard(a), Ino::Unheard(b)) => a == b,
    }
}

/// Every possibility that calls under way may lead to, each taking effect at most once.
fn spread(
    from: BTreeSet<State>,
    under_way: &BTreeSet<usize>,
    life: &Life,
    at_end: bool,
    heard: &BTreeSet<u64>,
) -> Result<BTreeSet<State>, String> {
    let mut all = from.clone();
    let mut fresh: Vec<State> = from.into_iter().collect();
    while let Some(state) = fresh.pop() {
        let losers = state.queued.keys().filter(|mount| at_end || life.evicted.contains(mount));
        let mut successors: Vec<State> = losers.flat_map(|mount| state.losses(*mount)).collect();
        let mut unanswered_creates = BTreeSet::new();
        for n in under_way.iter().filter(|n| !state.done.contains(n)) {
            let event = &life.events[*n];
            // One client's unanswered creates of a path are interchangeable, so trying the oldest covers them all.
            if let (Op::Create { path }, Ticket::MAX) = (&event.op, event.over())
                && !unanswered_creates.insert((event.client, *path))
            {
                continue;
            }
            let Some(names) = effect(&state.names, *n, event, heard) else { continue };
            let mut next = state.clone();
            next.done.insert(*n);

            if let (Op::Unlink { path }, true) = (&event.op, event.may_pass && names != state.names) {
                let mut passed = next.clone();
                passed.pass_queue(event, *path, names);
                successors.push(passed);
            }
            next.advance(event, names, life.end != End::Stopped || life.evicted.contains(&event.client));
            successors.push(next);
        }
        fresh.extend(successors.into_iter().filter(|next| all.insert(next.clone())));
        if all.len() > STATES_MAX {
            return Err(format!("more than {STATES_MAX} possibilities: too many calls at once"));
        }
    }
    Ok(all)
}

/// The names after a call took effect, if its answer (when it had one) allows that it did in this state.
fn effect(names: &Names, number: usize, event: &Event, heard: &BTreeSet<u64>) -> Option<Names> {
    let mut names = *names;
    let answer = match event.answer() {
        Some(Answer::Unsure(_)) => None,
        other => other,
    };
    if matches!(answer, Some(Answer::Refused(_))) {
        return Some(names);
    }
    match &event.op {
        Op::Fsync { .. } => Some(names),
        Op::Create { path } => match (names[*path], answer) {
            (Some(_), Some(Answer::Exists)) => Some(names),
            (None, Some(Answer::Inode(Some(i)))) => {
                names[*path] = Some(Ino::Known(i.0));
                Some(names)
            }
            (None, None) => {
                names[*path] = Some(Ino::Unheard(number));
                Some(names)
            }
            _ => None,
        },
        Op::Put { path, ino, .. } => {
            names[*path] = Some(Ino::Known(ino.0));
            matches!(answer, None | Some(Answer::Done)).then_some(names)
        }
        Op::Unlink { path } => match (names[*path].take(), answer) {
            (Some(_), None | Some(Answer::Done)) | (None, Some(Answer::NotFound)) => Some(names),
            _ => None,
        },
        Op::Delete { path } => match (names[*path].take(), answer) {
            // A delete marker does not tell what it hides.
            (_, None | Some(Answer::Done)) | (None, Some(Answer::Inode(None) | Answer::NotFound)) => Some(names),
            (Some(was), Some(Answer::Inode(Some(i)))) if same(was, Ino::Known(i.0), heard) => Some(names),
            _ => None,
        },
        // Two names of one inode stay two, says rename(2).
        Op::Rename { from, to } if names[*from].is_some() && names[*from] == names[*to] => {
            matches!(answer, None | Some(Answer::Done)).then_some(names)
        }
        Op::Rename { from, to } => match (names[*from].take(), answer) {
            (Some(moved), None | Some(Answer::Done)) => {
                names[*to] = Some(moved);
                Some(names)
            }
            (None, Some(Answer::NotFound)) => Some(names),
            _ => None,
        },
        Op::Link { ino, to } => {
            let named = names.iter().flatten().any(|n| same(*n, Ino::Known(ino.0), heard));
            match (named, names[*to], answer) {
                (true, None, None | Some(Answer::Done)) => {
                    names[*to] = Some(Ino::Known(ino.0));
                    Some(names)
                }
                (_, Some(_), Some(Answer::Exists)) | (false, _, Some(Answer::NotFound)) => Some(names),
                _ => None,
            }
        }
        Op::Lookup { path } => match (names[*path], answer?) {
            (None, Answer::Inode(None)) => Some(names),
            (Some(is), Answer::Inode(Some(i))) if same(is, Ino::Known(i.0), heard) => {
                // From now on it is known by its number.
                let known = Some(Ino::Known(i.0));
                names.iter_mut().filter(|n| **n == Some(is)).for_each(|n| *n = known);
                Some(names)
            }
            _ => None,
        },
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_proto::InodeId;
    use std::iter::repeat_n;

    /// Mount 0 creates paths 0 to 2, `last` follows, and only `survivors` outlast a power cut.
    fn allows(last: Option<(usize, Op, Answer)>, survivors: &[usize]) -> bool {
        let creates = (0..3).map(|path| (0, Op::Create { path }, Answer::Inode(Some(InodeId(path as u64)))));
        let events = creates.chain(last).zip(0..).map(|((client, op, answer), n)| Event {
            client,
            called: 2 * n,
            answered: Some((2 * n + 1, answer)),
            op,
            may_pass: false,
        });
        let life = Life { begin: Audit::default(), events: events.collect(), end: End::PowerCut, evicted: Vec::new() };
        check(&life, &Audit { names: survivors.iter().map(|path| (*path, InodeId(*path as u64))).collect(), ..Audit::default() }).is_ok()
    }

    /// One client makes the calls in turn, and no name is left at the end.
    fn check_calls(calls: impl Iterator<Item = (Op, Answer)>) -> Result<(), String> {
        let events = calls.zip(0..).map(|((op, answer), n)| Event {
            client: 0,
            called: 2 * n,
            answered: Some((2 * n + 1, answer)),
            op,
            may_pass: false,
        });
        check(&Life { begin: Audit::default(), events: events.collect(), end: End::Stopped, evicted: Vec::new() }, &Audit::default())
    }

    #[test]
    fn each_failed_create_explains_at_most_one_file() {
        let allows = |creates: usize, unlinks: usize| {
            let create = (Op::Create { path: 0 }, Answer::Unsure("no space".into()));
            check_calls(repeat_n(create, creates).chain(repeat_n((Op::Unlink { path: 0 }, Answer::Done), unlinks)))
        };

        assert_eq!(allows(30, 0).and(allows(30, 15)).and(allows(30, 30)), Ok(()));
        assert!(allows(30, 31).unwrap_err().contains("cannot be answered"));
    }

    #[test]
    fn failed_creates_that_are_overwritten_do_not_multiply_the_states() {
        let ino = |round: usize, path: usize| InodeId((round * PATHS.len() + path) as u64);
        let calls = (0..8).flat_map(|round| (0..PATHS.len()).map(move |path| (round, path))).flat_map(|(round, path)| {
            [
                (Op::Create { path }, Answer::Unsure("no space".into())),
                (Op::Put { path, ino: ino(round, path), cells: 1, id: 1 }, Answer::Done),
                (Op::Unlink { path }, Answer::Done),
            ]
        });
        assert_eq!(check_calls(calls), Ok(()));
    }

    #[test]
    fn only_an_unlink_beside_a_stall_outlasts_an_earlier_one() {
        let allows = |may_pass| {
            let unlink = |path, called| Event {
                client: 0,
                called,
                answered: Some((called + 1, Answer::Done)),
                op: Op::Unlink { path },
                may_pass: may_pass && path == 1,
            };
            let audit =
                |paths: &[usize]| Audit { names: paths.iter().map(|path| (*path, InodeId(*path as u64))).collect(), ..Audit::default() };
            let life = Life { begin: audit(&[0, 1]), events: vec![unlink(0, 0), unlink(1, 2)], end: End::PowerCut, evicted: Vec::new() };
            check(&life, &audit(&[0])).is_ok()
        };
        assert_eq!([allows(false), allows(true)], [false, true]);
    }

    #[test]
    fn a_crash_may_lose_only_an_unseen_and_unsynced_suffix() {
        assert!(allows(None, &[]) && allows(None, &[0, 1]) && !allows(None, &[0, 2]));
        for last in
            [(0, Op::Fsync { ino: InodeId(1), handle: 1 }, Answer::Done), (1, Op::Lookup { path: 1 }, Answer::Inode(Some(InodeId(1))))]
        {
            assert!(allows(Some(last.clone()), &[0, 1]) && !allows(Some(last), &[0]));
        }
    }
}
