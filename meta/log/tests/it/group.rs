//! Several members: elections, leases, membership, snapshots and forced recovery. Time is simulated unless a test says otherwise.

use crate::members::{Members, dirs, node, until};
use bytes::Bytes;
use holdfast_meta_log::{Error, MemberChange, raft};
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_base::sim::Rng;
use holdfast_objstore_rpc::sim::Faults;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn a_partitioned_leader_loses_its_lease_and_its_uncommitted_entries() {
    for voters in [3, 5] {
        let mut g = Members::new(1, voters).await;
        g.write(3).await;
        let (old, term) = g.leader().await;
        g.net.isolate(g.address(old));
        let (log, cut_at) = (g.log(old).clone(), Instant::now());
        let pending = tokio::spawn(async move { log.propose_in(term, "lost".into()).await });
        let (new, later) = g.leader_after(term).await;
        assert!(cut_at.elapsed() < SECOND * 3 / 2);
        assert!(matches!(g.log(old).may_read_in(term), Err(Error::Unconfirmed)));
        assert!(matches!(g.log(new).propose_in(term, "old term".into()).await, Err(Error::NotLeader { .. })));
        assert!(matches!(g.log(old).confirm(term).await, Err(Error::NotLeader { .. })));
        assert!(matches!(pending.await.unwrap(), Err(Error::OutcomeUnknown)));
        g.write(2).await;
        sleep(5 * SECOND).await;
        g.net.heal();
        g.converge().await;
        g.reboot(old).await;
        assert_eq!(g.converge().await, g.acknowledged);
        assert_eq!(g.leader().await, (new, later), "the returning member disturbed the group");
    }
}

#[tokio::test(start_paused = true)]
async fn commands_that_arrive_during_a_round_share_the_next_and_keep_their_order() {
    let g = Members::new(2, 3).await;
    let (leader, term) = g.leader().await;
    g.converge().await;
    g.net.set_faults(Faults { delay_min: SECOND / 20, delay_max: SECOND / 20, ..Faults::default() });
    let records = || g.hosts[leader].config.metrics.wal_records();
    let before = records();
    let commands = Vec::from_iter((0..20u8).map(|number| Bytes::from(vec![number])));
    let propose = async |command: &Bytes| {
        sleep(Duration::from_millis(command[0].into())).await;
        g.log(leader).propose_in(term, command.clone()).await.unwrap();
    };
    futures::future::join_all(commands.iter().map(propose)).await;
    assert_eq!(records() - before, 2);
    assert!(g.converge().await.ends_with(&commands));
}

#[tokio::test(start_paused = true)]
async fn batches_and_lone_entries_keep_their_order_on_two_connections() {
    let _reached = failpoint::must_reach(&["raft.batch_handed_off"]);
    let g = Members::new(3, 3).await;
    let (leader, term) = g.leader().await;
    g.net.set_faults(Faults { delay_min: Duration::ZERO, delay_max: SECOND / 20, ..Faults::default() });

    let commands = Vec::from_iter((0..60u8).map(|number| Bytes::from(vec![number])));
    for round in commands.chunk_by(|_, next| !matches!(next[0] % 6, 0 | 1)) {
        let replies = futures::future::join_all(round.iter().map(|command| g.log(leader).propose_in(term, command.clone()))).await;
        assert!(replies.iter().all(Result::is_ok));
    }

    assert!(g.converge().await.ends_with(&commands));
}

fn without_delay() -> Faults {
    Faults { delay_min: Duration::ZERO, delay_max: Duration::ZERO, ..Faults::default() }
}

/// The WAL records and the applied batches of each follower, in ascending order, while 160 commands commit with a `pause` after each.
async fn work_of_followers(g: &mut Members, pause: Duration) -> Vec<(u64, u64)> {
    let counts =
        |g: &Members| Vec::from_iter(g.hosts[1..].iter().map(|host| &host.config.metrics).map(|m| (m.wal_records(), m.apply_batches())));
    let before = counts(g);
    for _ in 0..160 {
        g.write(1).await;
        sleep(pause).await;
    }
    let mut work = Vec::from_iter(counts(g).into_iter().zip(before).map(|(now, then)| (now.0 - then.0, now.1 - then.1)));
    work.sort_unstable();
    work
}

#[tokio::test(start_paused = true)]
async fn followers_batch_their_work_only_while_commits_follow_closely() {
    for voters in [3, 5] {
        let mut g = Members::new(13, voters).await;
        g.net.set_faults(without_delay());
        let slow = work_of_followers(&mut g, SECOND / 20).await;
        assert!(slow.iter().all(|(records, batches)| *records >= 160 && *batches >= 160), "{slow:?}");
        g.write(40).await;
        let fast = work_of_followers(&mut g, SECOND / 1000).await;
        let (records, needed) = (fast.iter().map(|(records, _)| records).sum::<u64>(), voters as u64 / 2);
        assert!((160 * needed..220 * needed).contains(&records) && fast.iter().all(|(_, batches)| *batches <= 40), "{fast:?}");
        g.converge().await;
        assert!(g.hosts.iter().all(|host| host.config.metrics.snapshots_installed() == 0));
    }
}

#[tokio::test(start_paused = true)]
async fn a_resting_follower_replaces_a_stalled_one_and_no_commit_is_lost() {
    for stalled in [1, 2] {
        let mut g = Members::new(14, 3).await;
        g.net.set_faults(without_delay());
        g.write(50).await;
        g.hosts[stalled].disk.hold_flushes(true);
        let began = Instant::now();
        g.write(50).await;
        // A commit takes 1 ms of simulated time, and one of them may wait for a rest of 10 ms.
        assert!(began.elapsed() <= Duration::from_millis(61), "{:?}", began.elapsed());
        g.cut_power(0);
        g.reboot(1).await;
        g.reboot(2).await;
        assert_eq!(g.converge().await, g.acknowledged);
    }
}

#[tokio::test(start_paused = true)]
async fn a_random_fault_during_batching_loses_no_acknowledged_command() {
    for seed in 0..8 {
        let (mut g, mut rng) = (Members::new(seed, 3 + 2 * (seed as usize % 2)).await, Rng::new(seed));
        g.net.set_faults(Faults { delay_max: SECOND / 1000, ..without_delay() });
        g.write(40 + rng.below(32) as usize).await;
        inject_fault(&mut g, &mut rng).await;
        sleep(3 * SECOND).await;
        g.net.heal();
        assert_eq!(g.converge().await, g.acknowledged, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_suspended_leader_reads_only_after_a_new_confirmation() {
    let g = Members::new(2, 3).await;
    let (leader, term) = g.leader().await;
    g.hosts[leader].clock.suspended_ns.fetch_add(60_000_000_000, Ordering::SeqCst);
    assert!(matches!(g.log(leader).may_read_in(term), Err(Error::Unconfirmed)));
    g.log(leader).confirm(term).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn restarted_followers_elect_nobody_during_the_old_lease() {
    let mut g = Members::new(3, 3).await;
    let (_, term) = g.leader().await;
    g.net.isolate(g.address(0));
    g.reboot(1).await;
    g.reboot(2).await;
    assert!(g.log(0).may_read_in(term).is_ok());
    assert_ne!(g.leader_after(term).await.0, 0);
}

#[tokio::test(start_paused = true)]
async fn slow_disks_cost_neither_the_lease_nor_an_election() {
    let g = Members::new(4, 3).await;
    let ((leader, term), elections) = (g.leader().await, g.elections());
    g.hosts.iter().for_each(|host| host.disk.hold_flushes(true));
    let log = g.log(leader).clone();
    let pending = tokio::spawn(async move { log.propose("slow".into()).await });
    for _ in 0..80 {
        sleep(SECOND / 10).await;
        assert_eq!(g.reader(), Some((leader, term)));
    }
    assert!(!pending.is_finished());
    g.hosts.iter().for_each(|host| host.disk.hold_flushes(false));
    pending.await.unwrap().unwrap();
    assert_eq!(g.elections(), elections);
}

/// Real time. The test blocks the thread that runs openraft and apply for all three members.
#[test]
fn a_blocked_apply_thread_does_not_stop_the_heartbeats() {
    let heartbeats = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    crate::machine::run(async {
        let mut g = Members::new(5, 1).await;
        g.join().await;
        g.join().await;
        g.converge().await;

        for i in 0..3 {
            g.cut_power(i);
            let group = raft::Group { heartbeats: heartbeats.handle().clone(), ..g.group(i) };
            g.hosts[i].log = Some(g.hosts[i].open(|config| config.group = Some(group)).await.unwrap());
        }

        let log = g.log(0);
        let all_answer = || log.members().iter().all(|member| member.caught_up);
        until("the learners answer", || all_answer().then_some(())).await;

        for _ in 0..5 {
            // Expires every acknowledgement. Only a new round of heartbeats renews them.
            g.hosts[0].clock.suspended_ns.fetch_add(2_000_000_000, Ordering::SeqCst);
            let renewed = (0..3000).any(|_| {
                std::thread::sleep(SECOND / 100);
                all_answer()
            });
            assert!(renewed);
        }
    });
}

#[tokio::test(start_paused = true)]
async fn a_leader_with_a_hung_disk_applies_nothing_and_hands_over() {
    let mut g = Members::new(6, 3).await;
    let (_, term) = g.leader().await;
    g.hosts[0].disk.hold_flushes(true);
    assert!(matches!(g.log(0).propose("hung".into()).await, Err(Error::OutcomeUnknown)));
    assert_eq!(g.hosts[0].machine.commands(), ["first"]);
    assert_ne!(g.leader_after(term).await.0, 0);
    g.write(2).await;
    g.reboot(0).await;
    g.converge().await;
}

#[tokio::test(start_paused = true)]
async fn a_clean_stop_and_a_removal_hand_over_without_a_timeout() {
    let mut g = Members::new(7, 5).await;
    sleep(SECOND).await;
    let ((_, term), began) = (g.leader().await, Instant::now());
    assert!(matches!(g.change(MemberChange::Remove(node(0))).await, Err(Error::Refused(_))));
    g.set_voters(1..4).await;
    let (second, term) = g.leader_after(term).await;
    g.change(MemberChange::Remove(node(0))).await.unwrap();
    tokio::join!(g.log(second).shutdown(), g.log(second).shutdown());
    assert!(g.log(second).leadership().stopped.is_some());
    let (third, term) = g.leader_after(term).await;
    assert!(began.elapsed() < SECOND / 2);
    sleep(3 * SECOND).await;
    g.write(1).await;
    assert_eq!(g.leader().await, (third, term));
    let members: Vec<_> = g.log(third).members().iter().map(|m| (m.node.0, m.voter)).collect();
    assert_eq!(members, [(2, true), (3, true), (4, true), (5, false)]);
    for voters in [vec![], vec![third, second], vec![1, 2, 3, 9]] {
        assert!(matches!(g.change(MemberChange::Voters(voters.into_iter().map(node).collect())).await, Err(Error::Refused(_))));
    }
}

#[tokio::test(start_paused = true)]
async fn a_voter_with_a_new_address_restores_the_quorum() {
    let mut g = Members::new(8, 3).await;
    g.cut_power(1);
    g.cut_power(2);
    g.hosts[1].config.address = "moved:1".into();
    g.start(1).await;
    sleep(5 * SECOND).await;
    g.announce(1).await;
    g.write(1).await;
    g.converge().await;
    assert_eq!(g.log(0).members()[1].address, "moved:1");
}

#[tokio::test(start_paused = true)]
async fn a_short_lag_is_served_from_the_log_and_a_long_one_by_a_snapshot() {
    let mut g = Members::new(9, 3).await;
    g.log(0).propose("keep these bytes".into()).await.unwrap();

    for _ in 0..6 {
        g.cut_power(2);
        g.write(6).await;
        g.start(2).await;
        g.converge().await;
    }
    assert!(g.hosts[0].config.metrics.checkpoints() > 1);
    assert_eq!(g.hosts[2].config.metrics.snapshots_installed(), 0);

    g.cut_power(2);
    g.write(60).await;
    g.start(2).await;
    until("the image is durable", || g.hosts[2].machine.live().installed).await;

    // The first restart finds a state ahead of its log. Later ones rewrite a log with held entries from both sides of the image.
    for _ in 0..6 {
        g.reboot(2).await;
        g.write(8).await;
        g.converge().await;
    }

    g.log(0).propose("free".into()).await.unwrap();
    let (_, term) = g.leader().await;
    g.set_voters(2..3).await;
    assert_eq!(g.leader_after(term).await.0, 2);

    g.write(40).await;
    g.converge().await;
    assert!((0..3).all(|i| g.log(i).kept().first > 100), "every member trims its log");
}

#[tokio::test(start_paused = true)]
async fn metadata_grows_while_a_quorum_has_space() {
    let mut g = Members::new(10, 3).await;
    let (_, term) = g.leader().await;
    g.hosts[0].tight.store(true, Ordering::SeqCst);
    let (leader, _) = g.leader_after(term).await;
    g.write(2).await;
    assert!(leader != 0 && !g.log(leader).tight());
    assert_eq!(g.hosts[0].machine.commands(), ["first"]);
    g.cut_power(3 - leader);
    until("the quorum is short of space", || g.log(leader).tight().then_some(())).await;
    g.write(1).await;
    g.hosts[0].tight.store(false, Ordering::SeqCst);
    until("the quorum has space", || (!g.log(leader).tight()).then_some(())).await;
}

#[tokio::test(start_paused = true)]
async fn several_voters_use_one_wal_and_refuse_a_stale_start() {
    let mut g = Members::new(11, 3).await;
    until("the mirrors are retired", || (0..3).all(|i| g.log(i).mirrors().len() == 1).then_some(())).await;
    g.cut_power(0);
    let stale = g.hosts[0].open(|config| config.mirrors.accept_stale = true).await;
    assert!(stale.is_err_and(|e| e.to_string().contains("--accept-stale")));
    assert!(g.hosts[0].open(|_| ()).await.is_err_and(|e| e.to_string().contains("--listen")));
    g.start(0).await;
    assert_eq!(g.log(0).mirrors().len(), 1);
    g.set_voters(0..1).await;
    until("the mirror is back", || (g.log(0).mirrors().iter().filter(|m| m.role == "copy").count() == 2).then_some(())).await;
}

#[tokio::test(start_paused = true)]
async fn the_old_majority_cannot_disturb_a_recovered_survivor() {
    let mut g = Members::new(12, 3).await;
    g.write(3).await;
    g.converge().await;
    g.cut_power(2);
    g.log(0).propose("lost".into()).await.unwrap();
    g.hosts[2].open(|config| config.recover = Some("recovered".into())).await.unwrap().shutdown().await;
    g.acknowledged.push("recovered".into());
    g.start(2).await;
    let term = until("the survivor leads", || g.log(2).leadership().leading).await;
    g.reboot(0).await;
    let old = until("the old majority elects", || (0..2).find_map(|i| g.log(i).leadership().leading)).await;
    sleep(2 * SECOND).await;
    assert!(term.number > old.number + (1 << 31));
    g.log(2).change_members(term, MemberChange::Set { node: node(1), address: g.address(1).into() }).await.unwrap();
    until("the old member notices", || g.hosts[1].disk.exists(&raft::superseded_marker(&dirs()[0])).then_some(())).await;
    assert!(!g.log(2).members()[0].caught_up);
    g.cut_power(0);
    g.cut_power(1);
    g.join().await;
    g.write(1).await;
    assert_eq!(g.converge().await, g.acknowledged);
    assert_eq!(g.leader().await, (2, term));
}

/// Random faults and membership changes on a lossy network. Returns the final log, with its timestamps.
fn run_with_faults(seed: u64) -> Vec<(u64, i64, Bytes)> {
    println!("seed {seed}");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let (mut rng, size) = (Rng::new(seed), 3 + 2 * (seed % 2));
        let mut g = Members::new(seed, size as usize).await;
        g.net.set_faults(Faults::lossy());

        let (sender, results) = std::sync::mpsc::channel();
        let mut refused = Vec::new();

        for step in 0..400 {
            if step % 25 == 24 {
                inject_fault(&mut g, &mut rng).await;
            }
            if let Some((leader, term)) = g.reader() {
                let (log, sender, command) = (g.log(leader).clone(), sender.clone(), Bytes::from(format!("step {step}")));
                tokio::spawn(async move { drop(sender.send((command.clone(), log.propose_in(term, command).await))) });
            }
            sleep(SECOND / 10).await;

            for (command, result) in results.try_iter() {
                match result {
                    Ok(_) => g.acknowledged.push(command),
                    Err(Error::NotLeader { .. }) => refused.push(command),
                    Err(e) => assert!(matches!(e, Error::OutcomeUnknown), "{e}"),
                }
            }
            (0..g.hosts.len()).for_each(|i| assert_eq!(g.log(i).leadership().stopped, None));
        }

        g.net.heal();
        g.net.set_faults(Faults::default());
        assert!(g.converge().await.iter().all(|command| !refused.contains(command)));
        assert!(g.acknowledged.len() > 10);
        g.hosts[0].machine.live().entries
    })
}

async fn inject_fault(g: &mut Members, rng: &mut Rng) {
    let size = g.hosts.len();
    let any = rng.below(size as u64) as usize;
    let (leader, term) = g.reader().unwrap_or((any, Default::default()));
    let log = g.log(leader).clone();
    if rng.coin() {
        let voters = (0..[1, 3, size][rng.below(3) as usize]).map(|i| node((any + i) % size)).collect();
        tokio::spawn(async move { log.change_members(term, MemberChange::Voters(voters)).await });
        sleep(Duration::from_millis(rng.below(40))).await;
    }
    match rng.below(9) {
        0 => g.net.isolate(g.address(leader)),
        1 => g.net.cut(g.address(any), g.address(leader)),
        2 => g.reboot(leader).await,
        3 => g.reboot(any).await,
        4 => g.log(leader).hand_over().await,
        5 => {
            for i in 0..size {
                g.reboot(i).await;
            }
        }
        _ => g.net.heal(),
    }
}

#[test]
fn faults_lose_no_acknowledged_command_and_a_seed_repeats() {
    assert_eq!(run_with_faults(0), run_with_faults(0));
    (1..4).for_each(|seed| drop(run_with_faults(seed)));
}

#[test]
#[ignore = "full: many seeds"]
fn faults_lose_no_acknowledged_command_on_many_seeds() {
    (4..100).for_each(|seed| drop(run_with_faults(seed)));
}
