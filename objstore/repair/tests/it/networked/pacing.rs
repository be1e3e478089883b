//! How background work and clients share slow disks. All times are simulated, so they are exact counts.

use super::*;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

const PER_CALL: Duration = Duration::from_millis(10);
const STRIPES: usize = 300;
/// Stripes of this size are three copies.
const SMALL: u32 = 100;

#[derive(Clone, Copy)]
enum Load {
    None,
    TenReadsASecond,
    Saturating,
}

/// Readers that run until they are dropped.
struct Clients {
    reads: Arc<AtomicU64>,
    _tasks: JoinSet<()>,
}

impl Clients {
    fn start(lab: &Lab, stripes: &Stripes, load: Load) -> Clients {
        let (reads, mut tasks) = (Arc::new(AtomicU64::new(0)), JoinSet::new());
        let (readers, every) = match load {
            Load::None => (0, 0),
            Load::TenReadsASecond => (10, 1000),
            Load::Saturating => (6, 0),
        };
        for reader in 0..readers {
            let (client, stripes, reads) = (lab.client.clone(), stripes.clone(), reads.clone());
            tasks.spawn(async move {
                sleep(Duration::from_millis(100 * reader)).await;
                for stripe in stripes.iter().cycle().skip(reader as usize) {
                    tokio::join!(expect(&*client, stripe, 0..SMALL), sleep(Duration::from_millis(every)));
                    reads.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        Clients { reads, _tasks: tasks }
    }

    /// Runs `work`. Returns its seconds, and the reads per second meanwhile.
    async fn beside(&self, work: impl Future<Output = ()>) -> (f64, f64) {
        let (begun, before) = (Instant::now(), self.reads.load(Ordering::Relaxed));
        work.await;
        let seconds = begun.elapsed().as_secs_f64();
        (seconds, (self.reads.load(Ordering::Relaxed) - before) as f64 / seconds)
    }
}

pub async fn until(mut is: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(600);
    while !is() {
        assert!(Instant::now() < deadline);
        sleep(Duration::from_millis(20)).await;
    }
}

/// Erases the stripes on these OSDs and repairs them beside `clients`.
/// Returns the seconds that this takes, and the part of their rate that the clients keep.
async fn rebuild(lab: &Lab, repair: &Repair, stripes: &Stripes, erased: &[usize], clients: &Clients) -> (f64, f64) {
    let (_, alone) = clients.beside(pass(3)).await;
    for osd in erased {
        lab.osds[*osd].delete(stripes.iter().map(|stripe| stripe.id).collect()).await.unwrap();
    }
    let before = repair.progress().repaired_stripes;
    repair.look_at_all();
    let (seconds, rate) = clients.beside(until(|| repair.progress().repaired_stripes == before + stripes.len() as u64)).await;
    (seconds, rate / alone)
}

/// Three hosts with one slow disk each. The clients read the second list of stripes.
async fn three_disks() -> (Lab, Arc<Repair>, Stripes, Stripes) {
    let mut lab = Lab::new(&[1, 1, 1]).await;
    let (stored, read) = (lab.fill(STRIPES, SMALL).await, lab.fill(30, SMALL).await);
    lab.throttle(PER_CALL).await;
    let repair = lab.repair().await;
    pass(35).await;
    (lab, repair, stored, read)
}

#[tokio::test(start_paused = true)]
async fn a_rebuild_ignores_light_load_and_takes_its_share_beside_a_saturating_client() {
    let (lab, repair, stored, read) = three_disks().await;
    let run = async |load| rebuild(&lab, &repair, &stored, &[0], &Clients::start(&lab, &read, load)).await;
    let (idle, _) = run(Load::None).await;
    assert_eq!(repair.metrics().pauses.get(), 0);
    let (light, _) = run(Load::TenReadsASecond).await;
    let (saturated, kept) = run(Load::Saturating).await;
    *lab.map.repair_share.lock() = Some(70);
    let (favoured, _) = run(Load::Saturating).await;
    let measured = format!("idle {idle}, light {light}, saturated {saturated} (clients keep {kept}), at 70 % {favoured}");
    assert!(light <= 1.5 * idle, "{measured}");
    assert!(kept >= 0.5 && saturated <= 1.25 * idle / 0.3, "{measured}");
    assert!(favoured <= 0.6 * saturated && repair.progress().share_percent == 70, "{measured}");
    lab.assert_repaired().await;
}

#[tokio::test(start_paused = true)]
async fn stripes_without_redundancy_do_not_yield() {
    let (lab, repair, stored, read) = three_disks().await;
    *lab.map.repair_share.lock() = Some(1);
    let (idle, _) = rebuild(&lab, &repair, &stored, &[0, 1], &Clients::start(&lab, &read, Load::None)).await;
    let (saturated, _) = rebuild(&lab, &repair, &stored, &[0, 1], &Clients::start(&lab, &read, Load::Saturating)).await;
    assert!(saturated <= 2.0 * idle, "idle {idle}, saturated {saturated}");
    lab.assert_repaired().await;
}

#[tokio::test(start_paused = true)]
async fn a_busy_disk_does_not_slow_the_repair_of_others() {
    let mut lab = Lab::new(&[2, 1, 1]).await;
    let (read, mut stored): (Stripes, Stripes) = lab.fill(STRIPES, SMALL).await.into_iter().partition(|s| s.osds.contains(&OsdId(0)));
    stored.retain(|stripe| stripe.osds.contains(&OsdId(1)));
    // Each of these reads goes to osd.0, the other disk of the host that is being repaired.
    let read: Stripes = read.into_iter().filter(|s| s.osds[s.id.counter as usize % 3] == OsdId(0)).collect();
    lab.throttle(PER_CALL).await;
    let repair = lab.repair().await;
    pass(35).await;
    let (idle, _) = rebuild(&lab, &repair, &stored, &[1], &Clients::start(&lab, &read, Load::None)).await;
    let (beside, kept) = rebuild(&lab, &repair, &stored, &[1], &Clients::start(&lab, &read, Load::Saturating)).await;
    assert!(beside <= 1.1 * idle && kept >= 0.9, "idle {idle}, beside {beside}, clients keep {kept}");
}

#[tokio::test(start_paused = true)]
async fn a_scrub_is_paced_in_the_same_way() {
    let (lab, repair, _, read) = three_disks().await;
    // A scrub by device would end in two calls here. The petabyte model has disks that charge for its bytes.
    let scrub = async |load| {
        let (clients, before) = (Clients::start(&lab, &read, load), repair.metrics().scrubbed_shards.get());
        let (_, alone) = clients.beside(pass(3)).await;
        repair.scrub_headers();
        let (seconds, rate) = clients.beside(until(|| repair.metrics().scrubbed_shards.get() == before + 3 * 330)).await;
        (seconds, rate / alone)
    };
    let [(idle, _), (light, _), (saturated, kept)] =
        [scrub(Load::None).await, scrub(Load::TenReadsASecond).await, scrub(Load::Saturating).await];
    assert!(light <= 1.5 * idle && kept >= 0.75, "idle {idle}, light {light}, saturated {saturated} (clients keep {kept})");
}
