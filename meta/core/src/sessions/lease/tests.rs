//! The table of delegations. `fs/vfs/src/delegations/lease/model.rs` checks the protocol exhaustively.

use super::*;

const ME: SessionId = SessionId(1);
const OTHER: SessionId = SessionId(2);
const INO: InodeId = InodeId(7);

fn me() -> Asker {
    Asker { session: ME, caching: true }
}
fn other() -> Asker {
    Asker { session: OTHER, caching: true }
}

#[test]
fn an_upgrade_keeps_its_stamp_and_a_new_hold_gets_a_higher_one() {
    let mut t = Table::new(Limits::default());
    let Answer::Granted { stamp } = t.ask(INO, me(), Ask::Look, 0) else { panic!("free") };
    assert_eq!(t.ask(INO, me(), Ask::Acquire(Using::Write), 0), Answer::Granted { stamp });
    assert!(t.hides(INO, OTHER) && !t.hides(INO, ME));
    assert_eq!(t.ask(INO, me(), Ask::Look, 0), Answer::Granted { stamp });
    assert!(t.hides(INO, OTHER), "a look does not weaken a hold");
    t.release(INO, ME);
    let Answer::Granted { stamp: next } = t.ask(INO, other(), Ask::Look, 0) else { panic!("free") };
    assert!(next > stamp);
}

#[test]
fn a_recall_ends_only_the_hold_it_names() {
    let mut t = Table::new(Limits::default());
    t.ask(INO, me(), Ask::Acquire(Using::Write), 0);
    let Answer::Recall(h) = t.ask(INO, other(), Ask::Look, 0) else { panic!("held for writing") };
    assert_eq!((h[0].session, t.ask(INO, other(), Ask::Look, 0)), (ME, Answer::Wait));
    assert_eq!(t.ask(INO, me(), Ask::Acquire(Using::Write), 0), Answer::Through, "nothing new under a recall");
    t.release(INO, ME);
    let Answer::Granted { stamp } = t.ask(INO, other(), Ask::Look, 0) else { panic!("free") };
    t.answered(INO, ME, h[0].stamp, None);
    assert_eq!(t.row(INO).holds[..], [Hold::new(OTHER, Using::Read, stamp)]);
}

#[test]
fn readers_share_an_inode_and_a_change_recalls_all_of_them() {
    let mut t = Table::new(Limits::default());
    for asker in [me(), other()] {
        assert!(matches!(t.ask(INO, asker, Ask::Look, 0), Answer::Granted { .. }));
    }
    let third = Asker { session: SessionId(3), caching: true };
    let Answer::Recall(holds) = t.ask(INO, third, Ask::Change, 0) else { panic!("held") };
    assert_eq!((holds.len(), t.ask(INO, third, Ask::Look, 0)), (2, Answer::Through));
    for hold in holds {
        assert_eq!(t.ask(INO, third, Ask::Change, 0), Answer::Wait);
        t.answered(INO, hold.session, hold.stamp, None);
    }
    assert_eq!((t.ask(INO, third, Ask::Change, 0), t.held()), (Answer::Through, 0));
}

#[test]
fn a_change_under_way_keeps_the_inode_free_of_new_grants() {
    let mut t = Table::new(Limits::default());
    t.change_waits(&[INO]);
    assert_eq!(t.ask(INO, me(), Ask::Acquire(Using::Read), 0), Answer::Through);
    t.change_proposed(&[INO]);
    assert_eq!(t.ask(INO, me(), Ask::Look, 0), Answer::Through);
    assert_eq!(t.ask(INO, me(), Ask::Acquire(Using::Read), 0), Answer::Wait);
    t.change_applied(&[INO]);
    assert!(matches!(t.ask(INO, me(), Ask::Acquire(Using::Read), 0), Answer::Granted { .. }));
    assert_eq!(t.rows.len(), 1);
    t.release(INO, ME);
    assert!(t.rows.is_empty(), "a row that says nothing is not kept");
}

#[test]
fn the_third_recall_within_the_window_holds_the_inode_down() {
    let limits = Limits::default();
    let mut t = Table::new(limits);
    let mut now = 0;
    for (a, b) in [(me(), other()), (other(), me()), (me(), other())] {
        assert!(matches!(t.ask(INO, a, Ask::Acquire(Using::Write), now), Answer::Granted { .. }));
        let Answer::Recall(h) = t.ask(INO, b, Ask::Acquire(Using::Write), now) else { panic!("held") };
        t.answered(INO, a.session, h[0].stamp, None);
        now += 1000;
    }
    assert_eq!(t.ask(INO, other(), Ask::Acquire(Using::Write), now), Answer::Through);
    now += limits.hold_down_ns;
    assert!(matches!(t.ask(INO, other(), Ask::Acquire(Using::Write), now), Answer::Granted { .. }));
}

#[test]
fn a_full_table_lets_everybody_through_and_forgets_ended_sessions() {
    let mut t = Table::new(Limits { grants_max: 2, ..Limits::default() });
    for i in [3, 1] {
        assert!(matches!(t.ask(InodeId(i), me(), Ask::Look, 0), Answer::Granted { .. }));
    }
    assert_eq!(t.ask(InodeId(9), me(), Ask::Look, 0), Answer::Through);
    assert_eq!((t.held(), t.held_by(ME)), (2, 2));
    assert_eq!(t.end_session(ME), vec![InodeId(1), InodeId(3)]);
    assert_eq!((t.held(), t.held_by(ME)), (0, 0));
    assert!(t.rows.is_empty() && t.held.is_empty());
}

#[test]
fn a_directory_on_the_path_of_a_command_is_not_delegated() {
    let mut t = Table::new(Limits::default());
    let read = t.ask(INO, me(), Ask::Look, 0);
    t.begin_traversal(&[INO]);
    assert_eq!(t.ask(INO, me(), Ask::Delegate, 0), Answer::Through);
    t.end_traversal(&[INO]);
    assert_eq!((t.ask(INO, me(), Ask::Delegate, 0), t.row(INO).writer()), (read, Some(ME)));
    assert!(matches!(t.ask(INO, other(), Ask::Glimpse, 0), Answer::Glimpse(_)));
}

#[test]
fn lookups_leave_room_for_writers() {
    let mut t = Table::new(Limits { grants_max: 16, ..Limits::default() });
    let granted = (100..200).filter(|i| t.ask(InodeId(*i), other(), Ask::Look, 0) != Answer::Through).count();
    assert_eq!((granted, t.is_full(), t.is_crowded()), (14, false, true));
    assert!(matches!(t.ask(InodeId(1), me(), Ask::Delegate, 0), Answer::Granted { .. }));
    assert!(matches!(t.ask(InodeId(2), me(), Ask::Acquire(Using::Write), 0), Answer::Granted { .. }));
    assert_eq!((t.is_full(), t.end_session(ME), t.held()), (true, vec![InodeId(1), InodeId(2)], 14));
}

#[test]
fn a_scoped_token_that_reclaims_without_end_leaves_room_for_all_others() {
    let mut t = Table::new(Limits { reclaims_max: 4, ..Limits::default() });
    let (greedy, its_twin, scoped) = (SessionId(10), SessionId(11), SessionId(12));
    [(greedy, 1), (its_twin, 1), (scoped, 2)].into_iter().for_each(|(session, token)| t.add_scoped(session, TokenId(token)));
    let accepted = |t: &mut Table, session| (0..10).filter(|n| t.reclaim(InodeId(*n), Hold::new(session, Using::Read, 5))).count();
    assert_eq!([greedy, its_twin, scoped, ME, OTHER].map(|session| accepted(&mut t, session)), [4, 0, 4, 4, 0]);
    t.end_session(greedy);
    assert_eq!(accepted(&mut t, its_twin), 4);
}

#[test]
fn the_hold_of_a_scoped_session_settles_an_inode_only_for_that_session() {
    let mut t = Table::new(Limits::default());
    t.add_scoped(ME, TokenId(1));
    assert!(t.reclaim(INO, Hold::new(ME, Using::Read, 5)));
    assert_eq!([Some(ME), Some(OTHER), None].map(|asker| t.is_settled(INO, Using::Read, asker)), [true, false, false]);
    assert!(t.reclaim(INO, Hold::new(OTHER, Using::Read, 6)));
    assert_eq!([Using::Read, Using::Write].map(|using| t.is_settled(INO, using, None)), [true, false]);
}
