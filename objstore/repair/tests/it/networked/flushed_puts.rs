//! Puts that carry their flush, with a power cut of every host after each commit.

use super::*;
use holdfast_objstore_base::failpoint;
use holdfast_objstore_client::remote::wire::{Op, Request};
use holdfast_objstore_rpc::sim::{Direction, Verdict};

const SIZES: [u32; 3] = [20_000, CODED, 1 << 20];

impl Lab {
    /// Its disks can include a flush in a write, and its logs have stable records already.
    async fn writing_through(hosts: &[u64], bug: Option<Bug>) -> Lab {
        let mut lab = Lab::on_disks(hosts, 1, bug, Options { write_through: true, ..Options::default() }).await;
        lab.fill(1, CODED).await;
        lab
    }

    async fn write_before_flush(&mut self, len: u32) -> Arc<StripeMeta> {
        self.next += 1;
        self.client.write_before_flush(stripe(self.next, CODE, len)).await.unwrap()
    }

    /// Returns the number of OSDs that the flush has asked.
    async fn commit(&self, written: Arc<StripeMeta>) -> u64 {
        let before = self.client.metrics().osd_flushes();
        self.publish(vec![written]).await;
        self.client.metrics().osd_flushes() - before
    }

    /// Whether every shard that a record promises is there after a power cut of all hosts.
    async fn keeps_all_in_power_cut(&mut self) -> bool {
        for host in 0..=self.layout.last().unwrap().host.0 {
            self.power_cycle(host).await;
        }
        for stripe in self.records() {
            for (shard, osd) in (0u8..).zip(&stripe.osds).filter(|(shard, _)| stripe.missing >> shard & 1 == 0) {
                if self.osds[osd.0 as usize].verify(ShardKey { stripe: stripe.id, shard }).await.is_err() {
                    return false;
                }
            }
        }
        true
    }
}

#[tokio::test(start_paused = true)]
async fn a_put_that_carries_its_flush_survives_a_power_cut_of_every_host() {
    let _reached = failpoint::must_reach(&["client.put_flushed"]);
    for (len, bug) in SIZES.into_iter().flat_map(|len| [(len, None), (len, Some(Bug::UnflushedPut))]) {
        let mut lab = Lab::with(&[2, 2, 2], 1, bug).await;
        let written = lab.write_before_flush(len).await;
        assert_eq!(lab.commit(written).await, 0, "no further round trip");
        assert_eq!(lab.keeps_all_in_power_cut().await, bug.is_none(), "{len} bytes, {bug:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_synced_stripe_takes_one_call_and_one_write_for_each_shard() {
    for bug in [None, Some(Bug::UnflushedPut)] {
        let mut lab = Lab::writing_through(&[2, 2, 2], bug).await;
        let calls = Arc::new(Mutex::new(0));
        let counted = calls.clone();
        lab.net.intercept(move |message| {
            let is_call = matches!(message.request.value(), Ok(Request::Call { .. }));
            *counted.lock() += u32::from(is_call && message.direction == Direction::Request);
            Verdict::Deliver
        });

        let osd_flushes = |lab: &Lab| lab.osds.iter().map(|osd| osd.metrics().flushes.get()).sum::<u64>();
        let before = osd_flushes(&lab);
        let written = lab.write_before_flush(CODED).await;
        lab.commit(written).await;

        assert_eq!((*calls.lock(), osd_flushes(&lab) - before), (6, 0));
        assert_eq!(lab.keeps_all_in_power_cut().await, bug.is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_whose_own_flush_fails_does_not_count_as_durable() {
    let mut lab = Lab::writing_through(&[1; 6], None).await;
    lab.disks[2].fail_flush(1);

    let written = lab.write_before_flush(CODED).await;
    let shard = written.osds.iter().position(|osd| osd.0 == 2).unwrap();
    assert_eq!(lab.publish(vec![written]).await[0].missing, 1 << shard);
    assert!(lab.keeps_all_in_power_cut().await);
}

#[tokio::test(start_paused = true)]
async fn a_hung_disk_delays_neither_a_put_nor_a_read_of_its_neighbour() {
    let mut lab = Lab::writing_through(&[2, 2, 2], None).await;
    lab.disks[0].hold_flushes(true);

    let written = lab.write_before_flush(CODED).await;
    let shard_on = |osd| written.osds.iter().position(|home| home.0 == osd);
    assert_eq!((shard_on(0), written.missing), (None, 0), "a spare has the hung disk's shard");

    let key = ShardKey { stripe: written.id, shard: shard_on(1).unwrap() as u8 };
    assert_eq!(lab.users[0].services()[1].get(key, 0, 4096).await.unwrap().data.len(), 4096);
    assert_eq!(lab.osds[0].shards(), 1, "the first put still hangs");
}

#[tokio::test(start_paused = true)]
async fn a_resent_put_flushes_the_shard_that_the_osd_already_holds() {
    for bug in [None, Some(Bug::UnflushedResentPut)] {
        let mut lab = Lab::with(&[2, 2, 2], 1, bug).await;
        lab.client.write(stripe(lab.next + 1, CODE, CODED)).await.unwrap();
        let written = lab.write_before_flush(CODED).await;

        assert_eq!((lab.commit(written).await, lab.osds.iter().map(Osd::shards).sum::<usize>()), (0, 6));
        assert_eq!(lab.keeps_all_in_power_cut().await, bug.is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn a_put_that_is_resent_during_its_flush_waits_for_that_flush() {
    for bug in [None, Some(Bug::UnflushedResentPut)] {
        let mut lab = Lab::with(&[2, 2, 2], 1, bug).await;
        // The first records reserve space, which needs a flush.
        lab.fill(1, CODED).await;
        lab.disks.iter().for_each(|disk| disk.hold_flushes(true));

        let (client, write) = (lab.client.clone(), stripe(99, CODE, CODED));
        let synced = async { client.flush(vec![client.write_before_flush(write).await?]).await };
        let is_answered = tokio::time::timeout(Duration::from_secs(20), synced).await.is_ok_and(|flushed| flushed.is_ok());
        assert_eq!(is_answered, bug.is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn a_spare_gets_a_plain_put_and_then_its_own_flush() {
    for is_planted in [false, true] {
        let mut lab = Lab::new(&[3, 3, 3]).await;
        let usual = lab.write_before_flush(CODED).await;
        let refusing = usual.osds[0].0 as usize;
        lab.client.delete(vec![usual]).await.unwrap();

        // The same stripe goes to the same homes. One of them fails only now, so the client has not heard of that.
        lab.disks[refusing].fail_write(1);
        lab.next -= 1;
        let written = lab.write_before_flush(CODED).await;
        assert_eq!((lab.client.metrics().replaced_puts(), written.missing), (1, 0));

        lab.disks[written.osds[0].0 as usize].lying_flush(is_planted);
        assert_eq!(lab.commit(written).await, 1);
        assert_eq!(lab.keeps_all_in_power_cut().await, !is_planted);
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_flush_does_not_count_as_durable() {
    let mut lab = Lab::new(&[1, 1, 1, 1, 1, 1]).await;
    lab.fill(1, CODED).await;
    lab.disks[2].fail_flush(1);

    let written = lab.write_before_flush(CODED).await;
    let shard = written.osds.iter().position(|osd| osd.0 == 2).unwrap();
    assert_eq!(lab.publish(vec![written]).await[0].missing, 1 << shard);
    assert!(lab.keeps_all_in_power_cut().await);
}

#[tokio::test(start_paused = true)]
async fn a_host_that_has_gone_since_its_reply_does_not_count() {
    let mut lab = Lab::new(&[2, 2, 2]).await;
    let written = lab.write_before_flush(CODED).await;
    lab.net.crash("host1");
    pass(3).await;

    let durable = lab.publish(vec![written]).await;
    lab.net.crash("host2");
    lab.read(&durable).await;
}

#[tokio::test(start_paused = true)]
async fn a_shard_whose_reply_is_lost_is_confirmed_by_the_flush() {
    let mut lab = Lab::new(&[1, 1, 1, 1, 1, 1]).await;
    lab.net.intercept(|message| {
        let is_put = matches!(message.request.value(), Ok(Request::Call { op: Op::Put { .. }, .. }));
        if is_put && message.direction == Direction::Reply && message.from == "host3" { Verdict::Drop } else { Verdict::Deliver }
    });

    let written = lab.write_before_flush(CODED).await;
    assert_eq!((written.missing.count_ones(), lab.commit(written).await, lab.records()[0].missing), (1, 1, 0));
    assert!(lab.keeps_all_in_power_cut().await);
}
