//! Tests of the order in which the scheduler sends requests to a device.

use super::policy::{BULK_WEIGHT, RUN_BYTES};
use super::*;
use Direction::{Read, Write};
use futures::FutureExt;
use holdfast_objstore_base::disk::DomainId;
use holdfast_objstore_base::rng::Rng;
use std::collections::VecDeque;

const SHARD: u64 = 4 << 20;
const SMALL_MAX: u64 = 128 << 10;

/// A policy above a device that serves its grants in order.
struct Model {
    policy: Policy,
    limits: Limits,
    requests: Vec<Request>,
    /// The bytes that each unfinished request has not completed.
    left: BTreeMap<u64, u64>,
    device: VecDeque<Grant>,
}

impl Model {
    fn new(rng: &mut Rng) -> Self {
        let limits = Limits { window_bytes: (384 << 10) + rng.below(12 << 20), narrow_bytes: None, seeks: rng.coin() };
        Self { policy: Policy::default(), limits, requests: Vec::new(), left: BTreeMap::new(), device: VecDeque::new() }
    }

    fn submit(&mut self, request: Request) {
        let number = self.requests.len() as u64;
        self.requests.push(request);
        self.left.insert(number, request.bytes);
        let first = self.policy.submit(number, request, self.limits);
        assert!(first.is_some() || !self.device.is_empty(), "an idle device starts a request at once");
        self.device.extend(first);
        self.dispatch();
    }

    fn at_device(&self, is_counted: impl Fn(u64) -> bool) -> u64 {
        self.device.iter().filter(|grant| is_counted(grant.number)).map(|grant| grant.bytes).sum()
    }

    fn dispatch(&mut self) {
        self.device.extend(std::iter::from_fn(|| self.policy.next(self.limits)));
        let window = self.limits.window_bytes;
        let is_small = |number: u64| self.requests[number as usize].class == Class::Small;
        assert!(self.at_device(is_small) < window + SMALL_MAX);
        assert!(self.at_device(|number| !is_small(number)) <= window + if self.limits.seeks { SHARD } else { window / 3 });
        assert_eq!(self.device.is_empty(), self.left.is_empty(), "the device idles only without work");
    }

    fn remove(&mut self, number: u64) {
        self.left.remove(&number);
        self.device.retain(|grant| grant.number != number);
        self.policy.remove(number);
        self.dispatch();
    }

    /// Completes one grant. Returns its request if that has ended.
    fn step(&mut self) -> Option<Request> {
        let Grant { number, bytes } = self.device.pop_front()?;
        assert_eq!(bytes % 4096, 0);
        *self.left.get_mut(&number).unwrap() -= bytes;
        self.policy.complete(number, bytes);
        if self.left[&number] > 0 {
            self.dispatch();
            return None;
        }
        self.remove(number);
        Some(self.requests[number as usize])
    }

    /// Keeps `depth` copies of each request outstanding. Returns the bytes that each has completed.
    fn shares<const N: usize>(&mut self, loads: [(Request, u64); N]) -> [u64; N] {
        for (client, (request, depth)) in (0..).zip(loads) {
            (0..depth).for_each(|_| self.submit(Request { client, ..request }));
        }
        let mut done = [0; N];
        while done.iter().sum::<u64>() < 20 * RUN_BYTES {
            if let Some(request) = self.step() {
                done[request.client as usize] += request.bytes;
                self.submit(request);
            }
        }
        done
    }
}

fn request(class: Class, direction: Direction, bytes: u64) -> Request {
    Request { class, direction, bucket: 0, client: 0, bytes }
}

#[test]
fn any_sequence_keeps_the_windows_cuts_one_request_at_a_time_and_ends() {
    for seed in 0..40 {
        let rng = &mut Rng::new(seed);
        let mut model = Model::new(rng);

        for _ in 0..200 {
            let class = [Class::Small, Class::Bulk, Class::Background][rng.below(3) as usize];
            let bytes = 4096 * if class == Class::Small { rng.below(33) } else { 1 + rng.below(1024) };
            model.limits.narrow_bytes = rng.coin().then(|| rng.below(2 << 20));
            match rng.below(8) {
                0 => model.remove(rng.below(model.requests.len() as u64 + 1)),
                1..4 => {
                    let direction = if rng.coin() { Read } else { Write };
                    model.submit(Request { class, direction, bucket: rng.below(3) as u32, client: rng.below(4), bytes })
                }
                _ => _ = model.step(),
            }

            let partly_granted = model.left.iter().filter(|(number, left)| {
                let ungranted = **left - model.at_device(|granted| granted == **number);
                ungranted > 0 && ungranted < model.requests[**number as usize].bytes
            });
            assert!(partly_granted.count() <= 1, "seed {seed}");
        }

        while !model.left.is_empty() {
            model.step();
        }
    }
}

#[test]
fn clients_get_equal_bytes_whatever_their_depth_and_size() {
    for seed in 0..10 {
        let rng = &mut Rng::new(seed);
        let loads = [(request(Class::Bulk, Write, SHARD), 8), (request(Class::Bulk, Write, SHARD >> rng.below(3)), 128)];
        let [shallow, deep] = Model::new(rng).shares(loads);
        assert!(shallow.abs_diff(deep) <= 8 * SHARD, "seed {seed}: {shallow} and {deep}");
    }
}

#[test]
fn buckets_get_equal_bytes_whatever_the_number_of_their_clients() {
    for seed in 0..10 {
        let rng = &mut Rng::new(seed);
        let lone = Request { bucket: 1, ..request(Class::Bulk, Read, SHARD >> rng.below(3)) };
        let mut loads = [(Request { bucket: 2, ..request(Class::Bulk, Read, SHARD) }, 8); 9];
        loads[0] = (lone, 32);

        let [alone, team @ ..] = Model::new(rng).shares(loads);
        assert!(alone.abs_diff(team.iter().sum()) <= 8 * SHARD, "seed {seed}: {alone} and {team:?}");
        assert!(team.iter().all(|bytes| bytes.abs_diff(alone / 8) <= 4 * SHARD), "seed {seed}: {alone} and {team:?}");
    }
}

#[test]
fn a_flood_of_small_requests_starves_neither_bulk_nor_background_work() {
    for seed in 0..6 {
        let load = |class, bytes, depth| (request(class, Read, bytes), depth);
        let loads = [load(Class::Small, SMALL_MAX, 500), load(Class::Bulk, SHARD, 50), load(Class::Background, SHARD, 8)];
        let [small, bulk, background] = Model::new(&mut Rng::new(seed)).shares(loads);
        assert!(
            small > 0 && 4 * bulk >= small && (BULK_WEIGHT as u64 + 1) * background >= bulk,
            "seed {seed}: {small} {bulk} {background}"
        );
    }
}

#[test]
fn a_hard_disk_gets_reads_and_writes_in_runs() {
    let mut model = Model { limits: Limits { window_bytes: 3 * SHARD, narrow_bytes: None, seeks: true }, ..Model::new(&mut Rng::new(0)) };
    (0..34).for_each(|n| model.submit(request(Class::Bulk, [Read, Write][n % 2], SHARD)));
    let order = Vec::from_iter(std::iter::from_fn(|| model.step()).map(|request| request.direction));
    assert_eq!(Vec::from_iter(order.chunk_by(|a, b| a == b).map(<[_]>::len)), [1, 1, 8, 8, 8, 8]);
}

#[tokio::test(start_paused = true)]
async fn only_two_shards_overtake_a_small_read_on_a_hard_disk_and_abandoned_waits_hold_nothing() {
    let scheduler = Scheduler::new(DeviceKind::new(true), u64::MAX);
    let start = |direction, bytes| scheduler.turn(direction, bytes).now_or_never();
    let small = start(Read, 4096).unwrap();
    assert_eq!((0..10).filter_map(|_| start(Write, SHARD)).count(), 2);
    drop(small);
    let in_flight = Vec::from_iter((0..10).filter_map(|_| start(Write, SHARD)));
    assert_eq!(in_flight.len(), 3);
    assert!(start(Read, 4096).is_some());
}

#[tokio::test(start_paused = true)]
async fn a_long_queue_is_no_wait_for_the_device_but_a_stuck_transfer_is() {
    let scheduler = Scheduler::new(DeviceKind::new(true), u64::MAX);
    let transfer = || async {
        let _turn = scheduler.turn(Write, SHARD).await;
        tokio::time::sleep(OVERDUE / 4).await;
        scheduler.device_wait_max()
    };
    let waits = futures::future::join_all((0..100).map(|_| transfer())).await;
    assert_eq!(waits[1..].iter().max(), Some(&(OVERDUE / 4)));
    let _stuck = [scheduler.turn(Write, SHARD).await, scheduler.turn(Write, SHARD).await];
    assert!(transfer().await >= OVERDUE, "it passes the stuck transfers, and they stay visible");
}

#[tokio::test(start_paused = true)]
async fn a_stuck_request_with_pieces_left_holds_up_others_only_once() {
    let scheduler = Scheduler::new(DeviceKind::new(false), SHARD / 8);
    let begun = Instant::now();
    let _stuck = scheduler.turn(Write, SHARD).await;
    scheduler.turn(Read, SHARD).await;
    assert_eq!(begun.elapsed(), OVERDUE);
}

#[tokio::test(start_paused = true)]
async fn a_transfer_that_moves_up_in_the_device_does_not_hang_but_one_that_is_passed_does() {
    let scheduler = Scheduler::new(DeviceKind::new(false), u64::MAX);
    let start = || scheduler.turn(Read, 1 << 20).now_or_never().unwrap();
    let mut device = VecDeque::from_iter((0..20).map(|_| start()));
    let mut complete = async |at| {
        tokio::time::advance(OVERDUE / 2).await;
        device.remove(at).unwrap().finish();
        scheduler.device_wait_max()
    };

    for _ in 0..10 {
        assert_eq!(complete(0).await, Duration::ZERO);
    }
    for passed in 1..=4 {
        assert_eq!(complete(1).await, OVERDUE / 2 * passed);
    }
}

#[tokio::test(start_paused = true)]
async fn a_report_shows_the_queue_and_takes_no_abandoned_transfer_for_progress() {
    let scheduler = Scheduler::new(DeviceKind::new(true), 2 * SHARD);
    let times = || {
        let report = scheduler.report();
        [report.bulk_ms, report.service_ms, report.interval_ms, report.silent_ms]
    };
    let transfer = || async {
        let turn = scheduler.turn(Read, SHARD).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
        turn.finish();
    };

    futures::future::join_all((0..8).map(|_| transfer())).await;
    assert_eq!(times(), [300, 100, 100, 0]);
    tokio::time::advance(Duration::from_secs(2)).await;
    assert_eq!(times(), [0, 0, 100, 0]);

    let abandoned = scheduler.turn(Read, SHARD).await;
    tokio::time::advance(Duration::from_millis(700)).await;
    drop(abandoned);
    let _next = scheduler.turn(Read, SHARD).await;
    assert_eq!(times(), [0, 0, 100, 700]);
}

#[tokio::test(start_paused = true)]
async fn slow_commits_narrow_the_window_of_each_flash_osd_on_their_device() {
    let [device, other_device] = [0, 1].map(|number| QueueId::Domain(DomainId(u64::MAX - number)));
    let osds = [(device, false), (device, false), (device, true), (other_device, false)].map(|(queue, is_hard_disk)| {
        let scheduler = Scheduler::new(DeviceKind::new(is_hard_disk), u64::MAX);
        scheduler.join_device(queue);
        scheduler
    });
    let admitted = |osd: &Arc<Scheduler>, bytes| Vec::from_iter((0..3).filter_map(|_| osd.turn(Write, bytes).now_or_never())).len();

    let commits = DeviceShare::for_commits(device);
    for _ in 0..2000 {
        let turn = osds[0].turn(Write, 256 << 10).await;
        tokio::time::advance(Duration::from_millis(1)).await;
        turn.finish();
        commits.note_small(Duration::from_millis(20));
    }

    assert_eq!(osds.each_ref().map(|osd| admitted(osd, 1 << 20)), [1, 1, 3, 3]);
    assert_eq!(admitted(&osds[0], SMALL_MAX), 3, "small transfers keep their window");
}
