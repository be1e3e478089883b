//! Writers, repair and rebalancing under zones and device classes.

use super::*;
use holdfast_objstore_client::Upkeep;
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::topology::{DeviceClass, Topology};

impl Lab {
    pub(super) fn change_topology(&self, repair: &Repair, change: impl FnOnce(&mut Topology)) {
        let mut topology = Topology::clone(&self.client.topology());
        change(&mut topology);
        topology.version.epoch += 1;
        self.users.iter().for_each(|user| user.objects().set_topology(Arc::new(topology.clone())));
        self.users[1].objects().find_buckets_with(|_| Some(BucketId(BUCKET)));
        repair.look_at_all();
    }

    /// Host `n` is in zone `n % 3`.
    fn survives_any_zone(&self) -> bool {
        let in_zone =
            |stripe: &StripeMeta, zone| stripe.osds.iter().filter(|osd| self.layout[usize::from(osd.0)].host.0 % 3 == zone).count();
        self.records().iter().all(|stripe| (0..3).all(|zone| in_zone(stripe, zone) <= usize::from(stripe.code.m)))
    }

    fn shards_on_odd_osds(&self) -> usize {
        self.osds.iter().skip(1).step_by(2).map(Osd::shards).sum()
    }
}

#[tokio::test(start_paused = true)]
async fn stripes_survive_a_zone_after_it_is_named_during_its_outage_and_after_growth() {
    let mut lab = Lab::new(&[1; 9]).await;
    let repair = lab.repair().await;
    lab.fill(20, CODED).await;
    assert!(!lab.survives_any_zone());
    lab.change_topology(&repair, |topology| topology.zones = (0..10).map(|host| (HostId(host), format!("z{}", host % 3))).collect());
    pass(60).await;
    assert!(lab.survives_any_zone());

    let unflushed = lab.write(2, CODE, CODED).await;
    [0, 3, 6].into_iter().for_each(|host| lab.net.crash(&address(host)));
    lab.publish(unflushed).await;
    assert_eq!(lab.fill(2, CODED).await[1].code, Code::new(2, 2));
    lab.read(&lab.records()).await;
    assert!(lab.survives_any_zone());
    for host in [0, 3, 6] {
        lab.power_cycle(host).await;
    }
    lab.add_host(1).await;
    pass(90).await;
    lab.assert_repaired().await;
    assert!(lab.survives_any_zone() && lab.osds[9].shards() >= 8, "{}", lab.osds[9].shards());
    assert_eq!(repair.census().unwrap().zones, Some(1));
}

#[tokio::test(start_paused = true)]
async fn shards_leave_their_class_only_while_it_cannot_hold_them() {
    let mut lab = Lab::new(&[4, 4, 4]).await;
    let repair = lab.repair().await;
    lab.fill(12, CODED).await;
    assert!(lab.shards_on_odd_osds() > 0);
    lab.change_topology(&repair, |topology| {
        topology.osds = (0..8).map(|n| (OsdId(2 * n), DeviceClass::Nvme)).collect();
        topology.buckets.insert(BucketId(BUCKET), DeviceClass::Nvme);
    });
    assert!(lab.fill(4, CODED).await.iter().flat_map(|stripe| &stripe.osds).all(|osd| osd.0 % 2 == 0));
    pass(60).await;
    assert_eq!(lab.shards_on_odd_osds(), 0);

    lab.layout[0].leaving = true;
    lab.announce().await;
    lab.fill(4, CODED).await;
    pass(90).await;
    lab.assert_repaired().await;
    assert_eq!((lab.shards_on_odd_osds(), repair.census().unwrap().outside_class), (20, 20));

    lab.add_host(4).await;
    pass(120).await;
    lab.assert_repaired().await;
    assert_eq!((lab.shards_on_odd_osds(), repair.census().unwrap().outside_class), (0, 0));
    assert!(lab.osds[12].shards() + lab.osds[14].shards() > 24, "rebalancing evens out the class");
}
