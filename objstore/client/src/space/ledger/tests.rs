//! The ledgers of a leader and its clients around one model of the disks, in seeded orders of events.

use super::*;
use holdfast_objstore_base::sim::Rng;

const MIB: u64 = 1 << 20;
const CODE: Code = Code::new(1, 0);
const CAPACITY: u64 = 200 * MIB;

fn supply(free: u64) -> Supply {
    Supply::new(CODE, CAPACITY, free, free)
}

fn renew(leader: &mut Ledger, mount: u64, in_use: u64, free: u64) -> SpaceCredit {
    leader.renew(SessionId(mount), Some(in_use), &[(CODE, supply(free))])
}

#[test]
fn one_process_keeps_its_promises_and_uses_all_the_space() {
    for seed in 0..200 {
        let (mut rng, mut ledger, mut free, mut open) = (Rng::new(seed), Ledger::default(), CAPACITY, Vec::new());

        for step in 0..1500 {
            let request = Request { session: SessionId(rng.below(3)), terms: None, code: CODE, cost: (1 + rng.below(4)) * MIB };
            let account = match rng.below(8) {
                0..2 if ledger.may_promise(request, supply(free)) => Account::Promised(request.session),
                0..3 if ledger.may_write(request, supply(free)) => Account::Writing,
                3 if step < 800 => {
                    free += request.cost;
                    continue;
                }
                4.. if !open.is_empty() => {
                    let (account, cost) = open.swap_remove(rng.below(open.len() as u64) as usize);
                    assert!(cost <= free || account == Account::Writing, "seed {seed}, step {step}: {ledger:?}");
                    free = free.checked_sub(cost).unwrap_or(free);
                    ledger.remove(account, cost);
                    continue;
                }
                _ => continue,
            };
            ledger.add(account, request.cost);
            open.push((account, request.cost));
        }

        open.into_iter().for_each(|(account, cost)| ledger.remove(account, cost));
        assert_eq!((free, ledger.taken(), ledger.promised.len()), (0, 0, 0), "seed {seed}");
    }
}

#[derive(Default)]
struct Remote {
    ledger: Ledger,
    terms: SpaceTerms,
    buffered: Vec<u64>,
}

#[test]
fn remote_mounts_keep_their_promises_through_late_and_lost_heartbeats() {
    for seed in 0..200 {
        let (mut rng, mut leader, mut free, mut kept) = (Rng::new(seed), Ledger::default(), CAPACITY, 0);
        let mut mounts: [Remote; 3] = Default::default();

        for step in 0..3000 {
            // The last mount is silent for a while.
            let number = rng.below(if (100..400).contains(&step) { 2 } else { 3 });
            let (mount, session) = (&mut mounts[number as usize], SessionId(number));
            let request = Request { session, terms: Some(mount.terms), code: CODE, cost: (1 + rng.below(4)) * MIB };

            match if mount.terms.renewal == 0 { 0 } else { rng.below(10) } {
                0 => {
                    let credit = renew(&mut leader, number, mount.terms.credit.own_bytes.max(mount.ledger.promised_by(session)), free);
                    if rng.below(4) > 0 {
                        mount.terms = SpaceTerms { credit, sessions: 3, renewal: mount.terms.renewal + 1 };
                    }
                }
                1..5 if mount.ledger.may_promise(request, supply(free)) => {
                    mount.ledger.add(Account::Promised(session), request.cost);
                    mount.buffered.push(request.cost);
                }
                1..7 if mount.ledger.may_write(request, supply(free)) => free = free.checked_sub(request.cost).unwrap_or(free),
                7.. if let Some(cost) = mount.buffered.pop() => {
                    mount.ledger.remove(Account::Promised(session), cost);
                    (free, kept) = (free - cost, kept + 1);
                }
                _ => {}
            }

            let promised: u64 = mounts.iter().flat_map(|mount| &mount.buffered).sum();
            assert!(promised <= free, "seed {seed}, step {step}: {promised} are promised of {free}: {leader:?}");
        }

        assert!(kept > 0 && free == 0 && leader.lent_bytes == 0, "seed {seed}: {free} are left: {leader:?}");
    }
}

#[test]
fn a_writer_leaves_half_of_the_space_that_has_returned_since_its_heartbeat() {
    let mut ledger = Ledger::default();
    let mut may_write = |renewal, free| {
        let terms = Some(SpaceTerms { renewal, ..SpaceTerms::default() });
        ledger.may_write(Request { session: SessionId(1), terms, code: CODE, cost: MIB }, supply(free * MIB))
    };
    assert_eq!([may_write(1, 0), may_write(1, 108), may_write(1, 51), may_write(1, 50), may_write(2, 50)], [true, true, true, false, true]);
}

#[test]
fn the_code_with_the_least_space_sets_the_credits() {
    let supplies = [supply(CAPACITY), supply(48 * MIB), Supply::default()].map(|supply| (CODE, supply));
    assert_eq!(Ledger::default().renew(SessionId(0), Some(0), &supplies).own_bytes, 10 * MIB);
}

#[test]
fn space_that_may_not_exist_gives_no_credit() {
    let forecast = Supply::new(CODE, CAPACITY, CAPACITY, 0);
    assert_eq!(Ledger::default().renew(SessionId(0), Some(0), &[(CODE, forecast)]), SpaceCredit::default());
}

#[test]
fn a_new_leader_lends_nothing_that_unheard_mounts_may_hold() {
    let mut leader = Ledger::default();
    [1, 2].into_iter().for_each(|mount| leader.adopt(SessionId(mount)));
    assert_eq!(renew(&mut leader, 3, 0, 128 * MIB), SpaceCredit { own_bytes: 0, others_bytes: 60 * MIB });
    assert_eq!(renew(&mut leader, 1, 20 * MIB, 128 * MIB).own_bytes, 15 * MIB);
    assert_eq!(renew(&mut leader, 3, 0, 128 * MIB).own_bytes, 10 * MIB);
    leader.release(SessionId(2));
    assert_eq!(renew(&mut leader, 3, 10 * MIB, 128 * MIB).own_bytes, 20 * MIB);
}

#[test]
fn credits_even_out_without_ever_exceeding_the_free_space() {
    let (mut leader, mut own) = (Ledger::default(), [0; 5]);
    for turn in 0..20 {
        own[turn % 5] = renew(&mut leader, turn as u64 % 5, own[turn % 5], 128 * MIB).own_bytes;
        assert!(own.iter().sum::<u64>() <= 60 * MIB);
    }
    assert_eq!(own, [10 * MIB; 5]);
    assert_eq!(renew(&mut leader, 0, own[0], 8 * MIB).own_bytes, 0);
    assert_eq!(leader.lent_bytes, 50 * MIB, "the mount may not have received its new credit");
    renew(&mut leader, 0, 0, 8 * MIB);
    assert_eq!(leader.lent_bytes, 40 * MIB);
}

#[test]
fn a_mount_cannot_claim_credit_that_it_never_had() {
    let mut leader = Ledger::default();
    for _ in 0..2 {
        renew(&mut leader, 1, u64::MAX, 128 * MIB);
        assert_eq!(leader.lent_bytes, 30 * MIB);
    }
}

#[test]
fn a_mount_that_starts_while_a_large_host_is_down_can_write() {
    for disk in [100 * MIB, 1 << 40] {
        let credit = renew(&mut Ledger::default(), 1, 0, 9 * disk);
        assert!(credit.others_bytes <= 2 * CREDIT_BYTES_MAX);
        let request = Request { session: SessionId(1), terms: Some(SpaceTerms { credit, sessions: 1, renewal: 1 }), code: CODE, cost: MIB };
        assert!(Ledger::default().may_promise(request, Supply { known_percent: 55, ..supply(disk) }));
    }
}
