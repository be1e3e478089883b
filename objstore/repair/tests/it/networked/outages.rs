//! Writes, flushes and reads while hosts fail.

use super::*;
use holdfast_objstore_client::Error;
use holdfast_objstore_rpc::sim::Faults;
use tokio::time::Instant;

#[tokio::test(start_paused = true)]
async fn a_host_lost_between_put_and_flush_causes_no_error() {
    for (hosts, silent) in [(&[2, 2, 2][..], false), (&[2, 2, 2], true), (&[3, 3, 3], false), (&[2, 2, 2, 2], true)] {
        let mut lab = Lab::new(hosts).await;
        let written = [lab.write(4, CODE, CODED).await, lab.write(4, CODE, 100).await].concat();
        if silent {
            lab.net.isolate("host1")
        } else {
            lab.net.crash("host1")
        }
        let begun = Instant::now();
        let durable = lab.publish(written).await;
        assert!(begun.elapsed() < Duration::from_secs(2), "{:?}", begun.elapsed());
        lab.net.crash("host2");
        lab.power_cycle(0).await;
        lab.read(&durable).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_that_meets_a_dead_host_survives_the_next_one() {
    for hosts in [[2, 2, 2], [3, 3, 3], [6, 2, 2]] {
        let mut lab = Lab::new(&hosts).await;
        lab.net.isolate("host1");
        let durable = [lab.fill(3, CODED).await, lab.fill(3, 100).await].concat();
        lab.net.crash("host0");
        lab.read(&durable).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_survivor_of_two_hosts_continues_alone() {
    let mut lab = Lab::new(&[2, 2]).await;
    let written = [lab.write(3, Code::new(2, 2), CODED).await, lab.write(3, Code::new(1, 1), 100).await].concat();
    lab.net.crash("host1");
    let durable = lab.publish(written).await;
    assert!(durable.iter().all(|s| s.code == Code::new(1, 1) && s.missing == 0), "{durable:?}");
    lab.read(&durable).await;
}

#[tokio::test(start_paused = true)]
async fn a_flush_after_power_loss_never_acknowledges_lost_shards() {
    for bug in [None, Some(Bug::BlindFlush)] {
        let mut lab = Lab::with(&[2, 2, 2], 1, bug).await;
        let written = lab.write(8, CODE, CODED).await;
        lab.power_cycle(1).await;
        lab.publish(written).await;
        for host in 0..3 {
            lab.power_cycle(host).await;
        }
        assert_eq!(lab.survives_any_host().await, bug.is_none());
    }
    let mut lab = Lab::new(&[1]).await;
    let written = lab.write(8, Code::new(1, 0), CODED).await;
    lab.power_cycle(0).await;
    assert!(matches!(lab.client.flush(written).await, Err(Error::Lost { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_check_of_flushed_stripes_replaces_no_shard_and_takes_silence_for_no_answer() {
    let mut lab = Lab::new(&[2, 2, 2]).await;
    let written = lab.write(2, CODE, CODED).await;
    let flushed = lab.client.flush(written).await.unwrap();
    let rewrites = || ["client.flush_narrowed", "client.flush_made_elsewhere"].map(holdfast_objstore_base::failpoint::count);

    lab.net.isolate("host1");
    lab.net.isolate("host2");
    let mut check = lab.client.await_readable(flushed.clone());
    assert!(tokio::time::timeout(Duration::from_secs(600), &mut check).await.is_err());

    lab.net.heal();
    lab.net.isolate("host1");
    check.await.unwrap();
    assert_eq!(rewrites(), [0, 0]);
    lab.client.flush(flushed.clone()).await.unwrap();
    assert_ne!(rewrites(), [0, 0], "a flush writes these stripes again");

    lab.users[0].set_layout(lab.layout[..2].to_vec());
    assert!(matches!(lab.client.await_readable(flushed).await, Err(Error::Lost { .. })));
}

#[tokio::test(start_paused = true)]
async fn reads_writes_and_flushes_wait_out_a_brief_outage() {
    let mut lab = Lab::new(&[2, 2, 2]).await;
    let (old, unflushed) = (lab.fill(1, CODED).await, lab.write(2, CODE, CODED).await);
    let space = lab.client.space(CODE).total;
    lab.net.isolate("host1");
    lab.net.isolate("host2");
    let heal = async {
        pass(10).await;
        assert_eq!(lab.client.space(CODE).total, space);
        lab.net.heal();
    };
    let write = async { lab.publish(vec![lab.client.write(stripe(99, CODE, CODED)).await.unwrap()]).await };
    tokio::join!(lab.read(&old), lab.publish(unflushed), write, heal);
    assert!(lab.survives_any_host().await);
}

#[tokio::test(start_paused = true)]
async fn unreachable_hosts_never_make_a_stripe_lost_or_gone() {
    let mut lab = Lab::new(&[2, 2, 2]).await;
    let (coded, deleted) = (lab.fill(1, CODED).await, lab.fill(1, 100).await);
    lab.client.delete(deleted.clone()).await.unwrap();
    lab.net.isolate("host0");
    // Its copy on host 0 never arrives.
    let copies = lab.fill(1, 100).await;
    assert_ne!(copies[0].missing, 0);
    pass(3).await;
    lab.net.crash("host1");
    lab.net.crash("host2");
    lab.power_cycle(0).await;
    lab.net.heal();
    let repair = lab.repair().await;
    for stripe in [&coded[0], &copies[0]] {
        assert!(matches!(lab.client.read(stripe, 0..stripe.len).await, Err(Error::Unavailable { .. })));
    }
    assert!(matches!(lab.client.read(&deleted[0], 0..1).await, Err(Error::Gone { .. })));
    assert_eq!(repair.progress().lost, 0);
}

#[tokio::test(start_paused = true)]
async fn a_read_waits_for_unknown_new_osds_but_not_for_removed_ones() {
    let mut lab = Lab::new(&[2, 2, 2]).await;
    let old = [lab.fill(1, CODED).await, lab.fill(1, 100).await].concat();
    for host in 0..3 {
        lab.add_host(2).await;
        lab.mark_leaving(host).await;
    }
    let new = lab.fill(1, CODED).await.remove(0);
    lab.users[0].set_layout(lab.layout[..6].to_vec());
    // A cluster that is scaled down loses its newest OSDs. Only higher ids can belong to OSDs that have just been added.
    assert!(matches!(lab.client.read(&new, 0..new.len).await, Err(Error::Lost { .. } | Error::Gone { .. })));
    let mut on_unknown_osds = (*new).clone();
    on_unknown_osds.osds.iter_mut().for_each(|osd| osd.0 += 100);
    assert!(matches!(lab.client.read(&on_unknown_osds.into(), 0..new.len).await, Err(Error::Unavailable { .. })));

    lab.users[0].set_layout(lab.layout[6..].to_vec());
    lab.users[0].ready().await;
    for stripe in &old {
        // Mounts and gateways read the extent map again after these errors, and not after `Unavailable`.
        assert!(matches!(lab.client.read(stripe, 0..stripe.len).await, Err(Error::Lost { .. } | Error::Gone { .. })));
    }
}

#[tokio::test(start_paused = true)]
async fn a_reader_with_an_old_record_finds_the_rebuilt_shards() {
    let mut lab = Lab::new(&[2, 2, 2]).await;
    let old = lab.fill(4, CODED).await;
    lab.net.crash("host2");
    lab.add_host(2).await;
    lab.mark_leaving(2).await;
    let repair = lab.repair().await;
    pass(10).await;
    assert!(!repair.may_name(OsdId(4)) && !repair.may_name(OsdId(5)));
    lab.net.crash("host0");
    lab.read(&old).await;
}

#[tokio::test(start_paused = true)]
async fn lost_repeated_and_late_messages_lose_nothing() {
    for seed in 0..4 {
        let mut lab = Lab::with(&[2, 2, 2], seed, None).await;
        let mut repair = lab.repair().await;
        lab.net.set_faults(Faults::lossy());

        for round in 0..6 {
            let written = [lab.write(2, CODE, CODED).await, lab.write(2, CODE, 100).await].concat();
            match round % 2 {
                0 => lab.net.isolate(&address(round % 3)),
                _ => lab.power_cycle(round % 3).await,
            }
            lab.publish(written).await;
            lab.net.heal();
            if round == 3 {
                lab.add_host(2).await;
                repair.stop().await;
                repair = lab.repair().await;
            }
            pass(3).await;
            assert!(lab.survives_any_host().await, "seed {seed}, round {round}");
        }

        lab.net.set_faults(Faults::default());
        pass(40).await;
        repair.look_at_all();
        pass(20).await;
        lab.assert_repaired().await;
        repair.stop().await;
    }
}
