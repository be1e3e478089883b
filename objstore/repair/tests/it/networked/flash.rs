//! Short writes on a fast device class.

use super::*;
use holdfast_objstore_client::FlashObstacle;
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::gather::Part;
use holdfast_objstore_proto::topology::DeviceClass;

const SHORT: u32 = 32 << 10;
/// One in each of three hosts with three OSDs.
const FLASH: [u16; 3] = [2, 5, 8];

fn shards_on_flash(stripes: &[Arc<StripeMeta>]) -> usize {
    stripes.iter().flat_map(|stripe| &stripe.osds).filter(|osd| FLASH.contains(&osd.0)).count()
}

impl Lab {
    fn use_flash(&self, repair: &Repair, flash: &[u16], class: Option<DeviceClass>) {
        self.change_topology(repair, |topology| {
            topology.osds = flash.iter().map(|osd| (OsdId(*osd), DeviceClass::Nvme)).collect();
            topology.buckets = class.map(|class| (BucketId(BUCKET), class)).into_iter().collect();
            topology.fast_buckets.insert(BucketId(BUCKET), DeviceClass::Nvme);
        });
    }
}

#[tokio::test(start_paused = true)]
async fn short_writes_use_the_flash_while_all_its_hosts_are_up_and_repair_leaves_them() {
    let _reached = holdfast_objstore_base::failpoint::must_reach(&["client.write_on_flash"]);
    let mut lab = Lab::new(&[3, 3, 3]).await;
    let repair = lab.repair().await;
    lab.use_flash(&repair, &FLASH, Some(DeviceClass::Ssd));
    assert_eq!([shards_on_flash(&lab.fill(10, SHORT).await), shards_on_flash(&lab.fill(10, CODED).await)], [30, 0]);
    pass(90).await;
    assert_eq!((shards_on_flash(&lab.records()), repair.census().unwrap().outside_class), (30, 0));

    lab.net.crash(&address(2));
    pass(5).await;
    assert_eq!(shards_on_flash(&lab.fill(5, SHORT).await), 0);
    lab.read(&lab.records()).await;
    lab.power_cycle(2).await;
    pass(90).await;
    lab.assert_repaired().await;
    assert_eq!(shards_on_flash(&lab.records()), 30, "repair promotes nothing");

    lab.layout[8].leaving = true;
    lab.announce().await;
    pass(90).await;
    lab.assert_repaired().await;
    assert_eq!([shards_on_flash(&lab.records()), shards_on_flash(&lab.fill(5, SHORT).await)], [20, 0]);

    lab.change_topology(&repair, |topology| topology.fast_buckets.clear());
    pass(90).await;
    assert_eq!(shards_on_flash(&lab.records()), 0);
}

#[tokio::test(start_paused = true)]
async fn repacking_does_not_wait_for_lost_flash() {
    let mut lab = Lab::new(&[3, 3, 3]).await;
    let repair = lab.repair().await;
    lab.use_flash(&repair, &FLASH, Some(DeviceClass::Ssd));
    let stripes = [lab.fill(20, SHORT).await, lab.fill(1, CODED).await].concat();
    let parts = Vec::from_iter(stripes.into_iter().zip(0..).map(|(from, number)| Part { from, bytes: 0..SHORT, at: number * SHORT }));

    for (host, osd) in (0..).zip(FLASH.map(usize::from)) {
        (lab.dead, lab.layout[osd].leaving) = (Some(osd), true);
        lab.serve(host);
    }
    lab.announce().await;
    pass(5).await;

    let assembled = tokio::time::timeout(Duration::from_secs(5), lab.client.assemble(&parts)).await;
    assert_eq!(assembled, Ok(Err(Vec::from_iter(0..20))));
}

#[tokio::test(start_paused = true)]
async fn flash_that_survives_fewer_failures_is_not_used() {
    let mut lab = Lab::new(&[3, 3, 3]).await;
    let repair = lab.repair().await;
    let client = lab.client.clone();
    let obstacle = || client.class_layout().flash_obstacle(CODE, Some(DeviceClass::Ssd), DeviceClass::Nvme);

    lab.use_flash(&repair, &FLASH, Some(DeviceClass::Ssd));
    assert_eq!(obstacle(), None);
    lab.use_flash(&repair, &FLASH[..2], Some(DeviceClass::Ssd));
    assert_eq!(obstacle(), Some(FlashObstacle::TooFewOsds { found: 2, needed: 3 }));
    assert!(lab.fill(10, SHORT).await.iter().flat_map(|stripe| &stripe.osds).all(|osd| !FLASH[..2].contains(&osd.0)));

    lab.use_flash(&repair, &[1, 2, 5], Some(DeviceClass::Ssd));
    assert!(matches!(obstacle(), Some(FlashObstacle::Weaker { on_flash, elsewhere }) if (on_flash.hosts, elsewhere.hosts) == (1, 2)));
    assert!(lab.fill(10, SHORT).await.iter().flat_map(|stripe| &stripe.osds).all(|osd| ![1, 2, 5].contains(&osd.0)));
}

#[tokio::test(start_paused = true)]
async fn a_bucket_without_a_class_adds_no_coded_stripe_to_the_flash() {
    let mut lab = Lab::new(&[3, 3, 3]).await;
    let repair = lab.repair().await;
    let before = shards_on_flash(&lab.fill(12, CODED).await);
    assert!(before > 0);

    lab.use_flash(&repair, &FLASH, None);
    assert_eq!(shards_on_flash(&lab.fill(24, CODED).await), 0);
    pass(120).await;
    assert_eq!((shards_on_flash(&lab.records()), repair.census().unwrap().outside_class), (before, 0));

    let would_use = |code, osd| lab.client.would_use_any(BucketId(BUCKET), code, &[OsdId(osd)]);
    assert_eq!([would_use(CODE, 2), would_use(CODE, 1), would_use(Code::new(6, 2), 2)], [false, true, true]);
}
