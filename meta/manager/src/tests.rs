//! The manager's decisions, without a runtime. `bench/sim` tests whole clusters.

use crate::liveness::Liveness;
use crate::recovery::{add_lost_members, assign_after_skip, knows_more};
use crate::{ClusterStatus, Heartbeat, Join, Member, OsdReport, codes, find_node, founding_map, members, store, tokens, voters};
use holdfast_objstore_proto::cluster::*;
use holdfast_objstore_proto::{Code, DeviceId, OsdId};
use std::time::Duration;

fn join(host: &str, key: u8) -> Join {
    let member = Member { host: host.into(), address: format!("{host}:7400"), roles: Roles { meta: true, osd: true } };
    Join { token: TokenId(1), hash: [7; 32], key: [key; 32], member, osds: 1 }
}

struct Rig {
    map: ClusterMap,
    liveness: Liveness,
    sequence: u64,
}

impl Rig {
    /// Node 1 on host `a`, then one node on each of `hosts`. Node `n` has OSD `n - 1`.
    fn new(hosts: &[&str]) -> Rig {
        let mut map = founding_map(&join("a", 0).member, Code::new(1, 0), &[(OsdId(0), DeviceId(0), false)], 1).unwrap();
        for (host, key) in hosts.iter().zip(1..) {
            members::admit(&mut map, &join(host, key)).unwrap();
        }
        let mut rig = Rig { map, liveness: Liveness::new(Duration::from_secs(5)), sequence: 0 };
        rig.pass(0, &[]);
        rig
    }

    fn pass(&mut self, seconds: u64, silent: &[u64]) {
        self.liveness.advance(&self.map, Duration::from_secs(seconds));
        self.sequence += 1;
        for (id, node) in self.map.nodes.iter().filter(|(id, _)| !silent.contains(&id.0)) {
            let osds = self.map.osds_of(*id).into_iter().map(|id| OsdReport { id, ..OsdReport::default() }).collect();
            self.liveness.record(*id, Heartbeat { sequence: self.sequence, address: node.address.clone(), osds, ..Heartbeat::default() });
        }
        self.liveness.apply(&mut self.map);
    }

    fn choose(&self, current: &[u64], sole_tolerance: u32) -> Vec<u64> {
        let current = current.iter().copied().map(NodeId).collect();
        voters::choose(&self.map, &self.liveness, &Default::default(), &current, NodeId(1), sole_tolerance).iter().map(|id| id.0).collect()
    }
}

#[test]
fn a_repeated_join_gets_the_same_ids_and_an_abandoned_one_is_replaced() {
    let mut map = Rig::new(&[]).map;
    assert_eq!(members::admit(&mut map, &join("b", 1)), Ok(NodeId(2)));
    let once = map.clone();
    assert_eq!((members::admit(&mut map, &join("b", 1)), &map), (Ok(NodeId(2)), &once));
    assert_eq!(members::admit(&mut map, &Join { osds: 2, ..join("b", 1) }), Ok(NodeId(3)));
    assert_eq!(members::admit(&mut map, &join("b", 2)), Ok(NodeId(4)));
    assert_eq!((map.nodes.len(), map.osds.keys().map(|id| id.0).collect()), (2, vec![0, 4]));
    assert!(map.is_removed(NodeId(2)) && !map.is_removed(NodeId(5)));
    for bad in [join("", 3), join("x\ny", 3), join("a", 3), Join { osds: u16::MAX, ..join("c", 3) }] {
        assert!(members::admit(&mut map, &bad).is_err(), "{bad:?}");
    }
}

#[test]
fn a_wiped_host_takes_over_the_vote_and_its_name_finds_the_old_node() {
    let mut rig = Rig::new(&["b", "c"]);
    rig.pass(5, &[3]);
    assert_eq!(members::admit(&mut rig.map, &join("c", 9)), Ok(NodeId(4)));
    rig.pass(1, &[3]);
    assert_eq!(rig.map.nodes[&NodeId(4)].host_id, rig.map.nodes[&NodeId(3)].host_id);
    assert_eq!(rig.map.osds[&OsdId(2)].health, OsdHealth::Out);
    assert_eq!(rig.choose(&[1, 2, 3], 0), [1, 2, 4]);
    for (name, id) in [("c", 3), ("C", 3), ("c:7400", 3), ("4", 4), ("node.4", 4), (" b ", 2)] {
        assert_eq!(find_node(&rig.map, name), Ok(NodeId(id)));
    }
    assert!(find_node(&rig.map, "d").is_err());
}

#[test]
fn a_node_that_returns_takes_the_vote_back_from_its_twin() {
    let mut rig = Rig::new(&["b", "c"]);
    rig.pass(5, &[3]);
    members::admit(&mut rig.map, &join("c", 9)).unwrap();
    rig.pass(1, &[3]);
    rig.pass(5, &[4]);
    assert_eq!(rig.choose(&[1, 2, 4], 0), [1, 2, 3]);
    let health = |rig: &Rig| [2, 3].map(|osd| rig.map.osds[&OsdId(osd)].health);
    assert_eq!((health(&rig), codes::layout(&rig.map).len()), ([OsdHealth::Up, OsdHealth::Out], 3));
    // The twin does not turn a reboot into a rebuild.
    rig.pass(5, &[3, 4]);
    assert_eq!((health(&rig), codes::layout(&rig.map).len()), ([OsdHealth::Down, OsdHealth::Out], 3));
}

#[test]
fn a_silent_voter_yields_to_a_running_node_of_its_host() {
    let mut rig = Rig::new(&["b", "c", "C"]);
    rig.pass(4, &[4]);
    assert_eq!(rig.choose(&[1, 2, 4], 0), [1, 2, 4]);
    rig.pass(1, &[4]);
    assert_eq!(rig.choose(&[1, 2, 4], 0), [1, 2, 3]);
}

#[test]
fn a_silent_osd_goes_down_then_out_and_returns() {
    let mut rig = Rig::new(&["b"]);
    for (seconds, health) in [(4, OsdHealth::Up), (1, OsdHealth::Down), (599, OsdHealth::Down), (1, OsdHealth::Out)] {
        rig.pass(seconds, &[2]);
        assert_eq!(rig.map.osds[&OsdId(1)].health, health);
    }
    let before = rig.map.clone();
    rig.liveness.record(NodeId(2), Heartbeat { sequence: 1, ..Heartbeat::default() });
    rig.pass(0, &[2]);
    assert_eq!(rig.map, before, "a repeated heartbeat proves nothing");
    rig.liveness = Liveness::new(Duration::from_secs(5));
    rig.pass(1, &[1, 2]);
    assert_eq!(rig.map, before, "a new leader keeps the last verdicts");
    rig.pass(1, &[]);
    assert_eq!(rig.map.osds[&OsdId(1)].health, OsdHealth::Up);
}

#[test]
fn three_voters_need_three_hosts_and_must_not_lower_the_tolerance() {
    assert_eq!(Rig::new(&["b"]).choose(&[1], 0), [1]);
    assert_eq!(Rig::new(&["b", "B"]).choose(&[1], 0), [1]);
    let mut rig = Rig::new(&["b", "B", "c", "d"]);
    assert_eq!(rig.choose(&[1], 1), [1, 2, 4]);
    assert_eq!(rig.choose(&[1], 2), [1]);
    for (wanted, chosen) in [(3, vec![1, 2, 4]), (5, vec![1, 2, 3, 4, 5]), (1, vec![1])] {
        rig.map.voters_wanted = Some(wanted);
        assert_eq!((rig.choose(&[1], 2), rig.choose(&[1, 2, 4], 2)), (chosen.clone(), chosen));
    }
}

#[test]
fn a_vote_moves_after_a_long_absence_and_never_to_a_group_without_a_majority() {
    let mut rig = Rig::new(&["b", "c", "d"]);
    rig.pass(10, &[3]);
    assert_eq!(rig.choose(&[1, 2, 3], 0), [1, 2, 3]);
    rig.pass(600, &[3]);
    assert_eq!(rig.choose(&[1, 2, 3], 0), [1, 2, 4]);
    rig.pass(10, &[3, 4]);
    rig.map.nodes.get_mut(&NodeId(2)).unwrap().leaving = true;
    assert_eq!(rig.choose(&[1, 2, 3], 0), [1, 2, 3]);
    rig.pass(1, &[]);
    assert_eq!(rig.choose(&[1, 2, 3], 0), [1, 3, 4]);
}

#[test]
fn only_a_new_cluster_goes_to_five_voters_and_a_spare_vote_delays_a_replacement() {
    let (mut rig, five) = (Rig::new(&["b", "c", "d", "e", "f"]), [1, 2, 3, 4, 5]);
    assert_eq!(rig.choose(&[1, 2, 3], 0), [1, 2, 3]);
    rig.liveness.policy.five_voters = true;
    assert_eq!((rig.choose(&[1, 2, 3], 0), rig.choose(&[1], 2), rig.choose(&[1], 3)), (five.to_vec(), five.to_vec(), vec![1]));
    rig.pass(700, &[5]);
    assert_eq!(rig.choose(&five, 0), five);
    rig.pass(10, &[4, 5]);
    assert_eq!(rig.choose(&five, 0), [1, 2, 3, 4, 6]);
    rig.pass(700, &[4, 5, 6]);
    assert_eq!((rig.choose(&five, 0), rig.choose(&[1, 2, 3], 0)), (five.to_vec(), vec![1, 2, 3]));
}

#[test]
fn a_silent_node_is_expected_back_for_a_day_from_each_departure() {
    let mut rig = Rig::new(&["b"]);
    for (hour, silent, is_expected) in [(1, &[2][..], true), (24, &[2], true), (25, &[2], false), (26, &[], true), (27, &[2], true)] {
        rig.pass(5, silent);
        crate::absence::advance(&mut rig.liveness.policy, &rig.map, hour * 3_600_000_000_000);
        assert_eq!(rig.liveness.expected_back(&rig.map).contains(&OsdId(1)), is_expected, "hour {hour}");
    }
}

#[test]
fn tokens_expire_keep_their_kind_and_can_be_revoked() {
    let (mut map, mut secrets) = (Rig::new(&[]).map, Secrets::default());
    for (kind, hash, id) in [(TokenKind::Node, 7, 1), (TokenKind::Node, 7, 1), (TokenKind::Client, 8, 2)] {
        let token = tokens::entry(kind, String::new(), Duration::from_nanos(100), 0);
        assert_eq!(tokens::create(&mut map, &mut secrets, token, Secret(vec![hash; 32]), true), Ok(TokenId(id)));
    }
    members::admit(&mut map, &join("b", 1)).unwrap();
    let verdict = |join: Join, now| tokens::verify_join(&map, &secrets, &join, now).map_err(|e| e.to_string());
    assert_eq!((verdict(join("c", 2), 99), verdict(join("b", 1), 100)), (Ok(()), Ok(())));
    assert!(verdict(join("c", 2), 100).unwrap_err().contains("expired"));
    assert!(verdict(Join { hash: [8; 32], ..join("b", 1) }, 0).unwrap_err().contains("unknown"));
    assert!(verdict(Join { token: TokenId(2), hash: [8; 32], ..join("c", 2) }, 0).unwrap_err().contains("cannot join"));
    assert_eq!(tokens::verify(&map, &secrets, TokenId(2), &[8; 32], TokenKind::Client).unwrap().expires_ns, None);
    assert_eq!([2, 2, 3].map(|id| tokens::revoke(&mut map, &mut secrets, TokenId(id)).is_ok()), [true, true, false]);
    assert!(map.is_revoked(TokenId(2)) && tokens::verify(&map, &secrets, TokenId(2), &[8; 32], TokenKind::Client).is_err());
}

#[test]
fn a_clock_that_is_not_trusted_removes_expired_tokens_only_to_make_room() {
    const DAY: Duration = Duration::from_secs(24 * 3600);
    let token = |day: u32| tokens::entry(TokenKind::Node, String::new(), DAY, (day * DAY).as_nanos() as u64);
    let remaining = |count: u64, is_clock_trusted| {
        let (mut map, mut secrets) = (Rig::new(&[]).map, Secrets::default());
        map.tokens.extend((1..=count).map(|id| (TokenId(id), token(0))));
        map.next_token = count + 1;
        tokens::create(&mut map, &mut secrets, token(30), Secret(vec![1; 32]), is_clock_trusted).unwrap();
        map.tokens.len()
    };
    assert_eq!([remaining(2, false), remaining(2, true), remaining(5000, false)], [3, 1, 1]);
}

#[test]
fn unused_tokens_of_mounts_expire_and_leave_a_reserve() {
    let (mut map, mut secrets) = (Rig::new(&[]).map, Secrets::default());
    let scoped = |name: &str| tokens::scoped_entry(tokens::scoped(Default::default()), name.into(), None, 0);
    let of_mount = scoped(&format!("csi:{:016x}:{:032x}:worker", 1, 2));
    map.tokens.extend([(TokenId(1), of_mount.clone()), (TokenId(2), of_mount.clone()), (TokenId(3), scoped("csi:mine"))]);
    let first_expiry = |map: &ClusterMap| {
        let mut unused = crate::mount_tokens::Unused::default();
        (0..2000).map(|minute| (minute, unused.advance(map, &[TokenId(1)].into()))).find(|(_, expired)| !expired.is_empty()).unwrap()
    };
    assert_eq!((first_expiry(&map), tokens::tokens_warning(&map)), ((24 * 60, vec![TokenId(2)]), None));

    map.tokens.extend((4..=4096).map(|id| (TokenId(id), of_mount.clone())));
    map.next_token = 4097;
    assert!(first_expiry(&map).0 == 10 && tokens::tokens_warning(&map).is_some());
    let admin = tokens::entry(TokenKind::Admin(Default::default()), String::new(), Duration::MAX, 0);
    let created = [of_mount, scoped("laptop"), admin].map(|token| {
        let create = |_: &u32| {
            let hash = Secret(map.next_token.to_le_bytes().repeat(4));
            tokens::create(&mut map, &mut secrets, token.clone(), hash, true).is_ok()
        };
        (0..1000).take_while(create).count()
    });
    assert_eq!(created, [0, 128, 128]);
}

#[test]
fn a_restored_backup_keeps_later_members_and_reuses_no_id() {
    let at = |epoch, hosts: &[&str]| ClusterMap { version: MapVersion { incarnation: 1, epoch }, ..Rig::new(hosts).map };
    let map = store::first_of_incarnation(Some(at(3, &[])), &at(9, &["b"]), 2, false);
    assert!(map.nodes.len() == 2 && map.is_removed(NodeId(3)) && map.next_osd > 2 && map.version > at(1000, &[]).version);
    assert_eq!(store::first_of_incarnation(None, &Rig::new(&[]).map, 1, false).next_node, 2);
}

#[test]
fn a_recovered_map_takes_later_members_back_until_it_assigns_an_id() {
    let at = |epoch, hosts: &[&str]| ClusterMap { version: MapVersion { incarnation: 1, epoch }, ..Rig::new(hosts).map };
    let (mut later, latest) = (at(5, &["b"]), at(9, &["b", "c"]));
    let mut map = store::first_of_incarnation(None, &at(3, &[]), 2, true);
    assert!(!map.is_removed(NodeId(2)) && knows_more(&later, &map));
    later.nodes.values_mut().for_each(|node| node.voter = true);
    add_lost_members(&mut map, &later);
    assert_eq!((map.nodes[&NodeId(2)].voter, map.osds[&OsdId(1)].health, knows_more(&later, &map)), (false, OsdHealth::Down, false));

    assert_eq!(assign_after_skip(&mut map, |map| members::admit(map, &join("b", 1))).unwrap(), NodeId(2));
    assert!(knows_more(&latest, &map), "a repeated join assigns nothing");
    assert_eq!(assign_after_skip(&mut map, |map| members::admit(map, &join("d", 9))).unwrap(), NodeId(259));
    add_lost_members(&mut map, &latest);
    assert!(map.is_removed(NodeId(3)) && map.validate().is_ok());
}

#[test]
fn a_restored_backup_keeps_later_s3_keys() {
    let at = |epoch| MapVersion { incarnation: 1, epoch };
    for (known_epoch, want) in [(9, 2u8), (5, 1), (3, 1)] {
        assert_eq!(store::newest_keys((at(5), Secret(vec![1])), (at(known_epoch), Some(Secret(vec![2])))), Secret(vec![want]));
    }
}

#[test]
fn status_without_a_leader_shows_which_nodes_answer() {
    let mut map = Rig::new(&["b", "c"]).map;
    map.nodes.values_mut().for_each(|node| node.voter = true);
    let status = ClusterStatus::without_leader(&map, &[(NodeId(1), vec![OsdReport::default()])].into(), &Default::default());
    assert!(status.health == "failed" && status.reasons[0].contains("1 of 3 voters"), "{status:?}");
    assert_eq!(status.nodes.iter().map(|node| &node.state).collect::<Vec<_>>(), ["up", "down", "down"]);
    assert_eq!(status.osds.iter().map(|osd| &osd.state).collect::<Vec<_>>(), ["up", "down", "down"]);
}

#[test]
fn voters_spread_over_zones() {
    let mut rig = Rig::new(&["b", "c", "d", "e", "f"]);
    let mut choose = |zones: &str, five_voters: bool, current: &[u64]| -> Vec<u64> {
        rig.liveness.policy.five_voters = five_voters;
        let zones = rig.map.nodes.values().map(|node| node.host_id).zip(zones.chars().map(String::from)).collect();
        let zones = holdfast_objstore_proto::topology::Topology { zones, ..Default::default() }.zone_ids();
        let current = current.iter().copied().map(NodeId).collect();
        voters::choose(&rig.map, &rig.liveness, &zones, &current, NodeId(1), 0).iter().map(|id| id.0).collect()
    };
    assert_eq!(choose("xxyyzz", false, &[1, 2, 3]), [1, 3, 5]);
    assert_eq!(choose("xxyyzz", false, &[1, 4, 6]), [1, 4, 6]);
    assert_eq!(choose("xxxyyz", true, &[1, 2, 3, 4, 5]), [1, 2, 4, 5, 6]);
    assert_eq!(choose("xxxxyz", true, &[1, 2, 3, 4, 5]), [1, 5, 6], "five voters would have a majority in x");
    assert_eq!(choose("xxxxxx", true, &[1, 2, 3, 4, 5]), [1, 2, 3, 4, 5]);
}

#[test]
fn only_a_token_with_a_list_changes_its_buckets_and_it_keeps_at_least_one() {
    use holdfast_objstore_proto::BucketId;
    use holdfast_objstore_proto::scope::Scope;
    use std::collections::{BTreeMap, BTreeSet};

    let named = |ids: std::ops::Range<u32>| BTreeMap::from_iter(ids.map(|id| (BucketId(id), format!("b{id}"))));
    let scope = |buckets| Scope { buckets, read_only: true };
    let kinds = [tokens::scoped(scope(Some(named(1..3)))), tokens::scoped(scope(None)), TokenKind::Client];
    let entries = kinds.map(|kind| tokens::scoped_entry(kind, String::new(), None, 0));
    let map = ClusterMap { tokens: (1..).map(TokenId).zip(entries).collect(), next_token: 4, ..ClusterMap::empty(Code::new(1, 0)) };

    let changed = |id: u64, remove: std::ops::Range<u32>, add: std::ops::Range<u32>| {
        let mut map = map.clone();
        tokens::set_buckets(&mut map, TokenId(id), &BTreeSet::from_iter(remove.map(BucketId)), named(add)).ok()?;
        map.scope_of(TokenId(id)).map(|scope| Scope::clone(scope))
    };
    assert_eq!(changed(1, 1..2, 3..4), Some(scope(Some(named(2..4)))));
    assert_eq!([changed(1, 1..3, 0..0), changed(1, 0..0, 3..66)], [None, None]);
    assert_eq!([2, 3, 4].map(|id| changed(id, 0..0, 3..4)), [None, None, None]);
}
