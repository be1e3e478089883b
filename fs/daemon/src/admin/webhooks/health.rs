//! Posts the cluster's health to webhooks. No message needs a commit.
//!
//! The leader posts when it starts, when a change of the conditions has lasted, and every hour. A node that has had no leader for a minute
//! posts too, until it has reported the recovery. Each message has the whole state, so a failed one is replaced and never queued.

mod lasting;
mod message;
mod targets;

pub(super) use message::Sender;

use super::poster::Poster;
use crate::admin::control::{Cluster, Control};
use crate::node::Status;
use holdfast_fs_node::Condition;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::real::RealClock;
use lasting::{Conditions, Lasting};
use std::collections::BTreeMap;
use std::time::Duration;
use targets::{Target, Targets};
use tokio::time::{Instant, sleep, timeout};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// An election ends much sooner.
const LEADERLESS_MIN: Duration = Duration::from_secs(60);
const HEARTBEAT_NS: u64 = 3600 * 1_000_000_000;
const STATUS_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);
/// The code of [`Condition::NoLeader`].
const NO_LEADER: &str = "NoLeader";

/// What this process knows while it is the one to post.
struct Reporter {
    lasting: Lasting,
    receivers: BTreeMap<Target, Receiver>,
}

#[derive(Default)]
struct Receiver {
    /// The last acknowledged message, with its wall-clock time.
    knows: Option<(Conditions, u64)>,
    failure: Option<Failure>,
}

struct Failure {
    reason: String,
    at: Instant,
    pause: Duration,
}

pub(super) async fn run(control: &Cluster, poster: &Poster) {
    let targets = Targets::default();
    tokio::join!(targets.keep_current(&control.node), watch(control, poster, &targets));
}

async fn watch(control: &Cluster, poster: &Poster, targets: &Targets) {
    let mode = &control.node.mode;
    let mut saw_leader = Instant::now();
    let mut followed = Instant::now();
    let mut reporter: Option<Reporter> = None;

    loop {
        sleep(CHECK_INTERVAL).await;
        let has_leader = mode.member().is_none_or(|member| member.node.client().has_leader());
        if has_leader {
            saw_leader = Instant::now();
        }
        if !has_leader || mode.leading().is_err() {
            followed = Instant::now();
        }

        // A new leader first lets the conditions of its own startup pass.
        let is_responsible = followed.elapsed() >= lasting::CHANGE_MIN || saw_leader.elapsed() >= LEADERLESS_MIN;
        let targets = targets.current(&control.node);
        if targets.is_empty() || !is_responsible && !reporter.as_ref().is_some_and(Reporter::owes_recovery) {
            reporter = None;
        } else if let Some(status) = observe(control, has_leader).await {
            let found = status.verdict.conditions.clone();
            let reporter = reporter.get_or_insert_with(|| Reporter { lasting: Lasting::new(found.clone()), receivers: BTreeMap::new() });
            reporter.lasting.observe(found, Instant::now());
            reporter.post(poster, &Sender::of(control), targets, &status).await;
        }

        if let Ok(leading) = mode.leading() {
            leading.service.set_health_failures(reporter.as_ref().map(Reporter::failures).unwrap_or_default());
        }
    }
}

/// `None` if the status hangs although there is a leader. The heartbeat then stops.
async fn observe(control: &Cluster, has_leader: bool) -> Option<Status> {
    let status = timeout(STATUS_TIMEOUT, control.status()).await.ok();
    let mut status: Option<Status> = status.and_then(|status| serde_json::from_value(status).ok());
    if !has_leader && !status.iter().flat_map(|status| &status.verdict.conditions).any(|found| found.code == NO_LEADER) {
        status.get_or_insert_default().verdict.add("", [Condition::NoLeader(String::new())]);
    }
    status
}

impl Reporter {
    fn owes_recovery(&self) -> bool {
        let known = self.receivers.values().filter_map(|receiver| receiver.knows.as_ref());
        known.flat_map(|(conditions, _)| conditions.values()).any(|found| found.code == NO_LEADER)
    }

    fn failures(&self) -> BTreeMap<String, String> {
        self.receivers
            .iter()
            .filter_map(|(target, receiver)| Some((target.name.clone(), receiver.failure.as_ref()?.reason.clone())))
            .collect()
    }

    async fn post(&mut self, poster: &Poster, sender: &Sender, targets: Vec<Target>, status: &Status) {
        self.receivers.retain(|target, _| targets.contains(target));
        for target in targets {
            self.receivers.entry(target).or_default();
        }
        let conditions = self.lasting.conditions();
        futures::future::join_all(
            self.receivers.iter_mut().map(|(target, receiver)| receiver.update(poster, sender, target, conditions, status)),
        )
        .await;
    }
}

impl Receiver {
    async fn update(&mut self, poster: &Poster, sender: &Sender, target: &Target, conditions: &Conditions, status: &Status) {
        if self.failure.as_ref().is_some_and(|failure| failure.at.elapsed() < failure.pause) {
            return;
        }
        let now_ns = RealClock.wall_ns();
        let body = match &self.knows {
            None => sender.health_message("start", &Conditions::new(), conditions, status),
            Some((known, _)) if !known.keys().eq(conditions.keys()) => sender.health_message("change", known, conditions, status),
            Some((_, time_ns)) if now_ns.abs_diff(*time_ns) < HEARTBEAT_NS && self.failure.is_none() => return,
            Some((known, _)) => sender.health_message("heartbeat", known, conditions, status),
        };
        match poster.post_new(&target.endpoint(), body).await {
            Ok(()) => *self = Receiver { knows: Some((conditions.clone(), now_ns)), failure: None },
            Err(error) => {
                if self.failure.is_none() {
                    tracing::warn!("a health message to the webhook {} failed: {}", target.name, error.reason);
                }
                let pause = self.failure.as_ref().map_or(CHECK_INTERVAL, |earlier| RETRY_PAUSE_MAX.min(2 * earlier.pause));
                let pause = pause.max(error.retry_after.unwrap_or_default());
                self.failure = Some(Failure { reason: error.reason, at: Instant::now(), pause });
            }
        }
    }
}
