//! Random histories with lost messages, interrupted rounds, switches and restored sources. Every visible point must equal its source.

use super::super::rig::n;
use super::site::{Image, Site, assert_same, on_request, pair};
use crate::testing::seeds;
use holdfast_meta_core::replication::{Goal, Stage};
use holdfast_objstore_base::sim::Rng;
use holdfast_objstore_proto::meta::{Name, Shape};
use holdfast_objstore_proto::replication::ReplicationChange;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

struct History<'a> {
    source: Site,
    target: Site,
    rng: Rng,
    may_lock: bool,
    /// The snapshots that must not change: at the source, and at the target.
    kept: [Vec<(Name, Image)>; 2],
    promoted_in: &'a mut BTreeSet<&'static str>,
}

impl History<'_> {
    /// Rounds fail and continue until the target has caught up. It shows the old or the new state all the time.
    async fn catch_up(&mut self, mut is_resync: bool) {
        let (old, new, target) = (self.target.image(), self.source.image(), &self.target);
        target.link.lock().lost_percent = 20 * self.rng.below(2);
        target.store.broken.store(self.rng.below(5) == 0, Ordering::SeqCst);
        while let Err(why) = target.try_sync(std::mem::take(&mut is_resync)).await {
            assert!(why.contains("the link is down") || target.store.broken.swap(false, Ordering::SeqCst), "{why}");
            let shown = target.image();
            assert_same(&shown, if shown == old { &old } else { &new });
        }
        target.link.lock().lost_percent = 0;
        target.store.broken.store(false, Ordering::SeqCst);
        assert_same(&target.image(), &new);
        self.kept[1].push((target.status().replica.last.unwrap().point, new));
    }

    fn swap(&mut self) {
        std::mem::swap(&mut self.source, &mut self.target);
        self.kept.reverse();
    }

    async fn switch(&mut self) {
        let before = self.source.image();
        self.source.service.demote(&n("home"), on_request()).await.unwrap();
        assert!(self.source.put(n("late"), vec![1]).await.is_err());
        self.catch_up(false).await;
        self.target.service.promote(&n("home"), None, None).await.unwrap();
        assert_same(&self.target.image(), &before);
        self.swap();
    }

    /// Promotes the target in the middle of a round. The former source then gives up what it has not sent.
    async fn fail_over(&mut self) {
        let (old, new) = (self.target.image(), self.source.image());
        let is_resync = self.rng.below(3) == 0;
        self.target.change(ReplicationChange::RequestRound { is_resync }).await;
        let (stage, mut steps) = (["detach", "records", "sweep", "sweep"][self.rng.below(4) as usize], 0);
        while self.stage() != stage && self.target.status().replica.has_request() {
            steps += 1;
            tokio::time::advance(Duration::from_millis(u64::from(steps % 4 == 0))).await;
        }
        self.target.check();
        self.promoted_in.insert(self.stage());
        let earlier = self.kept[1].get(self.rng.below(10) as usize).filter(|_| !self.may_lock).cloned();
        self.target.service.promote(&n("home"), earlier.as_ref().map(|(name, _)| name), None).await.unwrap();
        let shown = self.target.image();
        assert_same(&shown, earlier.as_ref().map_or(if shown == new { &new } else { &old }, |(_, image)| image));
        self.kept[0].push((self.source.service.demote(&n("home"), on_request()).await.unwrap(), new));
        self.swap();
        self.source.churn(&mut self.rng, 10, self.may_lock).await;
        self.catch_up(self.may_lock).await;
    }

    fn stage(&self) -> &'static str {
        match self.target.status().round.map(|round| (round.goal, round.stage)) {
            Some((Goal::Pull { .. }, Stage::Detach(..))) => "detach",
            Some((Goal::Pull { .. }, Stage::Records(_))) => "records",
            Some((Goal::Pull { .. }, Stage::Sweep(..))) => "sweep",
            _ => "none",
        }
    }

    /// The new source uses the ids of the first one for other files.
    async fn replace_source(&mut self) {
        (self.source, self.kept[0]) = (Site::new(self.target.bucket.shape, self.rng.next_u64()).await, Vec::new());
        self.source.link_to(&self.target);
        self.target.link_to(&self.source);
        self.source.churn(&mut self.rng, 30, self.may_lock).await;
        assert!(self.target.try_sync(false).await.unwrap_err().contains("--resync"));
        self.catch_up(true).await;
    }

    async fn run(&mut self) {
        self.source.churn(&mut self.rng, 40, self.may_lock).await;
        self.catch_up(false).await;
        for _ in 0..5 {
            // Truncated chunks then stay beyond the next point.
            self.source.service.core.keeps_orphans.store(self.rng.coin(), Ordering::SeqCst);
            self.source.churn(&mut self.rng, 20, self.may_lock).await;
            match self.rng.below(10) {
                0 => self.switch().await,
                1..4 => self.fail_over().await,
                4 => self.replace_source().await,
                5 => self.catch_up(true).await,
                _ => {}
            }
            self.catch_up(false).await;
        }
        assert_eq!(self.target.verify(true).await, Vec::<String>::new());
        for (site, kept) in [&self.source, &self.target].into_iter().zip(&self.kept) {
            kept.iter().for_each(|(name, image)| assert_same(&site.image_at(name), image));
            site.check();
        }
    }
}

/// Returns the stages in which a promotion came.
fn histories(seeds: Range<u64>) -> Vec<&'static str> {
    let mut promoted_in = BTreeSet::new();
    for seed in seeds {
        println!("seed {seed}");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let (source, target) = pair(if seed % 2 == 0 { Shape::Tree } else { Shape::Flat }, seed).await;
            let (rng, kept, promoted_in) = (Rng::new(!seed), Default::default(), &mut promoted_in);
            History { source, target, rng, may_lock: seed % 4 == 3, kept, promoted_in }.run().await;
        });
    }
    Vec::from_iter(promoted_in)
}

#[test]
fn every_visible_point_equals_its_source() {
    histories(0..15);
    // A restored source repeats an inode number.
    histories(204..205);
}

#[test]
#[ignore = "full: a thousand histories"]
fn every_visible_point_equals_its_source_in_a_thousand_histories() {
    let range = seeds(16..1016);
    let stages = histories(range.clone());
    println!("promoted in {stages:?}");
    // A part of the seeds may miss a stage.
    assert!(range.count() < 1000 || stages == ["detach", "none", "records", "sweep"]);
}
