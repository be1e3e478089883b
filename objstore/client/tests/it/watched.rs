//! A hung OSD leaves service after a bounded wait, and the cluster goes on without it.

use crate::mem_osd::MemOsd;
use holdfast_objstore_base::budget::Budget;
use holdfast_objstore_client::conformance::{expect, stripe};
use holdfast_objstore_client::{Cluster, Config, Objects, Watched};
use holdfast_objstore_proto::shard::ShardService;
use holdfast_objstore_proto::{Code, OsdId, StripeId};
use std::sync::Arc;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(30);
const FOR_EVER: Duration = Duration::from_secs(1 << 30);

fn rig() -> (Vec<Arc<MemOsd>>, Vec<Arc<Watched>>, Arc<Cluster>) {
    rig_of(7)
}

fn rig_of(count: u16) -> (Vec<Arc<MemOsd>>, Vec<Arc<Watched>>, Arc<Cluster>) {
    let osds: Vec<_> = (0..count).map(|i| MemOsd::new(i, 100 + i as u64)).collect();
    let watched: Vec<_> = osds.iter().map(|o| Watched::new(o.clone(), PATIENCE)).collect();
    let services = watched.iter().map(|w| w.clone() as Arc<dyn ShardService>).collect();
    (osds, watched, Cluster::new(services, Budget::new(16 << 20), Config { cache_bytes: 0, ..Config::default() }))
}

/// Looks every second, as a thread of its own would.
fn look(watched: &[Arc<Watched>]) {
    let watched = watched.to_vec();
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            watched.iter().for_each(|w| w.look(true));
        }
    });
}

#[tokio::test(start_paused = true)]
async fn osds_without_which_nothing_goes_on_are_waited_for() {
    let (osds, watched, cluster) = rig();
    let looked = watched.clone();
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            let others = looked.iter().filter(|w| w.is_overdue() || w.failure().is_some()).count() <= 2;
            looked.iter().for_each(|w| w.look(others));
        }
    });
    let all = |takes: Duration| osds.iter().for_each(|o| o.state.lock().flush_takes = takes);
    all(PATIENCE * 3);
    let meta = cluster.write(stripe(1, Code::new(4, 2), 300_000)).await.unwrap();
    let meta = cluster.flush(vec![meta]).await.unwrap().remove(0);
    assert!(meta.missing.count_ones() <= 2, "a flush is content with enough of them");
    assert_eq!(watched.iter().find_map(|w| w.failure()), None);
    all(PATIENCE * 100);
    let meta = cluster.write(stripe(2, Code::new(4, 2), 300_000)).await.unwrap();
    assert!(cluster.flush(vec![meta]).await.is_ok());
    assert!(watched.iter().filter(|w| w.failure().is_some()).count() <= 2);
}

#[tokio::test(start_paused = true)]
async fn a_hung_osd_is_given_up_and_everything_goes_on() {
    let _reached = holdfast_objstore_base::failpoint::must_reach(&["client.osd_given_up"]);
    let (osds, watched, cluster) = rig();
    look(&watched);
    let meta = cluster.write(stripe(1, Code::new(4, 2), 300_000)).await.unwrap();
    let meta = cluster.flush(vec![meta]).await.unwrap().remove(0);
    let hung = meta.osds[0].0 as usize;
    {
        let mut s = osds[hung].state.lock();
        (s.put_takes, s.get_takes, s.flush_takes) = (FOR_EVER, FOR_EVER, FOR_EVER);
    }
    expect(&*cluster, &meta, 0..300_000).await;
    // A delete waits for every OSD that holds something.
    let begun = tokio::time::Instant::now();
    for counter in 2..40 {
        let meta = cluster.write(stripe(counter, Code::new(4, 2), 300_000)).await.unwrap();
        let meta = cluster.flush(vec![meta]).await.unwrap().remove(0);
        expect(&*cluster, &meta, 0..300_000).await;
    }
    assert!(begun.elapsed() < PATIENCE * 2, "bounded waits: {:?}", begun.elapsed());
    tokio::time::sleep(PATIENCE).await;
    let why = watched[hung].failure().expect("it is out of service");
    assert!(why.contains("not answered"), "{why}");
    assert!(watched.iter().enumerate().all(|(i, w)| i == hung || w.failure().is_none()));
    let fresh = cluster.write(stripe(99, Code::new(4, 2), 300_000)).await.unwrap();
    assert!(fresh.missing == 0 && !fresh.osds.contains(&meta.osds[0]));
}

#[tokio::test(start_paused = true)]
async fn with_one_parity_shard_nobody_waits_until_a_hung_osd_is_given_up() {
    let _reached = holdfast_objstore_base::failpoint::must_reach(&["client.write_left_hanging", "client.flush_left_hanging"]);
    for spare in [0, 1] {
        let (osds, watched, cluster) = rig_of(3 + spare);
        look(&watched);
        // Written before it hung, and flushed behind that.
        let (code, len) = (Code::new(2, 1), 300_000);
        let before = cluster.write(stripe(1, code, len)).await.unwrap();
        let small = cluster.write(stripe(2, code, 4096)).await.unwrap();
        let hung = before.osds[1];
        {
            let mut s = osds[hung.0 as usize].state.lock();
            (s.put_takes, s.get_takes, s.flush_takes) = (FOR_EVER, FOR_EVER, FOR_EVER);
        }
        let begun = tokio::time::Instant::now();
        let written = cluster.write(stripe(3, code, len)).await.unwrap();
        let flushed = cluster.flush(vec![before, small]).await.unwrap();
        let written = cluster.flush(vec![written]).await.unwrap().remove(0);
        assert!(begun.elapsed() < PATIENCE / 3, "{:?}", begun.elapsed());
        assert!(written.missing == 0 && !written.osds.contains(&hung), "{written:?}");
        assert_eq!(written.code, if spare == 1 { code } else { Code::new(1, 1) });
        assert_eq!(watched[hung.0 as usize].failure(), None);
        for (meta, len) in [(&flushed[0], len), (&flushed[1], 4096), (&written, len)] {
            expect(&*cluster, meta, 0..len).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn where_nothing_can_be_written_without_a_hung_osd_it_is_waited_for() {
    let (osds, watched, cluster) = rig_of(2);
    look(&watched);
    for (counter, code) in [(1, Code::new(1, 1)), (2, Code::new(1, 0))] {
        let meta = cluster.write(stripe(counter, code, 300_000)).await.unwrap();
        let on = meta.osds[0].0 as usize;
        osds[on].state.lock().flush_takes = PATIENCE / 2;
        let begun = tokio::time::Instant::now();
        let flushed = cluster.flush(vec![meta]).await.unwrap();
        assert!(flushed[0].missing == 0 && begun.elapsed() >= PATIENCE / 2, "{flushed:?}");
        osds[on].state.lock().flush_takes = Duration::ZERO;
    }
}

#[tokio::test(start_paused = true)]
async fn room_comes_back_on_the_others_while_one_hangs_and_there_when_it_answers_again() {
    let _reached = holdfast_objstore_base::failpoint::must_reach(&["client.delete_hung"]);
    let (osds, watched, cluster) = rig();
    look(&watched);
    let mut written = Vec::new();
    for counter in 0..12 {
        written.push(cluster.write(stripe(counter, Code::new(4, 2), 300_000)).await.unwrap());
    }
    let written = cluster.flush(written).await.unwrap();
    osds[3].state.lock().delete_takes = PATIENCE * 2 / 3;
    let begun = tokio::time::Instant::now();
    for stripe in written {
        cluster.delete(vec![stripe]).await.unwrap();
    }
    assert!(begun.elapsed() <= PATIENCE, "{:?}", begun.elapsed());
    let left = |n: usize| osds[n].state.lock().shards.len();
    assert!((0..7).all(|n| n == 3 || left(n) == 0) && left(3) > 0 && cluster.metrics().deletes_skipped() > 0);
    tokio::time::sleep(PATIENCE).await;
    assert!(left(3) == 0 && watched[3].failure().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_slow_osd_is_told_and_stays() {
    let (osds, watched, cluster) = rig();
    look(&watched);
    osds[3].state.lock().put_takes = Duration::from_secs(5);
    for counter in 1..10 {
        cluster.write(stripe(counter, Code::new(4, 2), 300_000)).await.unwrap();
    }
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(watched[3].slowest() >= Duration::from_secs(1));
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(watched[3].failure().is_none() && watched[3].slowest() == Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn an_osd_that_hangs_while_it_cleans_is_given_up_and_writers_go_on_with_the_others() {
    let _reached = holdfast_objstore_base::failpoint::must_reach(&["client.cleaning_stands", "client.osd_given_up"]);
    let (osds, watched, cluster) = rig();
    look(&watched);
    osds[2].state.lock().cleaning = Some(7);
    osds[2].state.lock().put_takes = FOR_EVER;
    let begun = tokio::time::Instant::now();
    for counter in 10..20 {
        cluster.write(stripe(counter, Code::new(4, 2), 300_000)).await.unwrap();
    }
    assert!(begun.elapsed() < PATIENCE / 3, "writers go round it long before it is given up: {:?}", begun.elapsed());
    tokio::time::sleep(PATIENCE).await;
    let meta = cluster.write(stripe(1, Code::new(4, 2), 300_000)).await.unwrap();
    assert!(watched[2].failure().is_some() && meta.missing == 0 && !meta.osds.contains(&OsdId(2)));
    assert!(watched.iter().enumerate().all(|(i, w)| i == 2 || w.failure().is_none()));
    let begun = tokio::time::Instant::now();
    cluster.write(stripe(2, Code::new(4, 2), 300_000)).await.unwrap();
    assert_eq!(begun.elapsed(), Duration::ZERO, "nobody waits for it again");
}

#[tokio::test(start_paused = true)]
async fn an_osd_whose_cleaning_gets_on_is_waited_for_and_stays() {
    let (osds, watched, cluster) = rig();
    look(&watched);
    osds[2].state.lock().cleaning = Some(0);
    let writing = tokio::spawn({
        let cluster = cluster.clone();
        async move { cluster.write(stripe(1, Code::new(4, 2), 300_000)).await.unwrap() }
    });
    for step in 1..20 {
        tokio::time::sleep(PATIENCE / 10).await;
        osds[2].state.lock().cleaning = Some(step);
    }
    assert!(!writing.is_finished() && watched[2].failure().is_none());
    osds[2].state.lock().cleaning = None;
    assert_eq!(writing.await.unwrap().missing, 0);
    assert!(watched[2].failure().is_none() && watched[2].slowest() == Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_call_that_waits_for_room_is_no_sign_of_a_hung_osd_while_cleaning_gets_on() {
    let (osds, watched, _cluster) = rig();
    look(&watched);
    osds[2].state.lock().delete_takes = FOR_EVER;
    let waiting = tokio::spawn({
        let osd = watched[2].clone();
        async move { osd.delete(vec![StripeId { incarnation: 1, group: 0, counter: 1 }]).await }
    });
    for step in 0..30 {
        osds[2].state.lock().cleaning = Some(step);
        tokio::time::sleep(PATIENCE / 10).await;
        assert!(watched[2].slowest() <= PATIENCE / 10 && watched[2].failure().is_none());
    }
    tokio::time::sleep(PATIENCE).await;
    assert!(watched[2].failure().is_some(), "now it makes no step");
    assert!(waiting.await.unwrap().is_err());
}

#[tokio::test(start_paused = true)]
async fn a_flush_without_limit_waits_for_the_hung_half_of_a_mirror() {
    let (osds, watched, cluster) = rig_of(2);
    look(&watched);
    let meta = cluster.write(stripe(1, Code::new(1, 1), 300_000)).await.unwrap();
    osds[1].state.lock().flush_takes = FOR_EVER;
    let mut flush = cluster.flush_without_limit(vec![meta]);
    assert!(tokio::time::timeout(PATIENCE * 20, &mut flush).await.is_err());
    assert!(watched[1].failure().is_some() && cluster.expects_return());
    osds[1].state.lock().flush_takes = Duration::ZERO;
    cluster.set_osds(vec![watched[0].clone(), Watched::new(osds[1].clone(), PATIENCE)]);
    assert_eq!(flush.await.unwrap()[0].missing, 0);
}
