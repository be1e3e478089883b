//! One table of disk faults for both modes. `tests/e2e/disks/test_disk_states.py` causes such faults on real disks.

use super::*;
use crate::Verdict;

fn facts(host: Option<&str>, observation: Observation, drain: Drain, is_needed: bool) -> DiskFacts<'_> {
    DiskFacts { osd: OsdId(3), host, contact: Contact::Observed { observation, why: Some("EIO"), answers_leader: true }, drain, is_needed }
}

/// The released code of the condition, or an empty one.
fn code(diagnosis: &Diagnosis) -> &'static str {
    diagnosis.condition.as_ref().map_or("", |condition| condition.describe().0)
}

#[test]
fn every_fault_has_the_same_state_and_remedy_in_both_modes() {
    use Observation as O;
    let (slow, lost, unused) = (O::Slow { seconds: 2 }, ["OsdLost", "OsdOutOfService"], ["UnusedOsdLost", "OsdOutOfService"]);
    let table = [
        (O::Serving, Drain::No, true, ["up"; 2], None, [""; 2]),
        (slow, Drain::No, true, ["slow"; 2], None, [""; 2]),
        (slow, Drain::Moving, true, ["draining"; 2], None, [""; 2]),
        (O::Serving, Drain::Done, false, ["drained"; 2], None, [""; 2]),
        (O::Filling, Drain::No, true, ["rebuilding", "damaged"], Some(Remedy::AwaitRebuild), ["OsdRebuilding"; 2]),
        (O::Damaged, Drain::No, true, ["damaged"; 2], Some(Remedy::AwaitRepair), ["OsdDamaged"; 2]),
        (O::Damaged, Drain::Moving, true, ["damaged"; 2], Some(Remedy::AwaitRepair), ["OsdDamaged"; 2]),
        (O::Damaged, Drain::Done, false, ["drained"; 2], None, [""; 2]),
        (O::Offline, Drain::No, true, ["offline"; 2], Some(Remedy::BringOnline), ["OsdOffline"; 2]),
        (O::Locked, Drain::No, true, ["lost"; 2], Some(Remedy::ProvideKey), ["OsdLocked"; 2]),
        (O::Locked, Drain::No, false, ["lost"; 2], Some(Remedy::ProvideKey), ["OsdLocked"; 2]),
        (O::Late, Drain::No, true, ["lost"; 2], Some(Remedy::AwaitDisk), lost),
        (O::AwaitsSpace, Drain::No, true, ["lost"; 2], Some(Remedy::FreeSpace), lost),
        (O::Missing, Drain::No, true, ["lost"; 2], Some(Remedy::ReconnectOrReplace), lost),
        (O::Missing, Drain::No, false, ["lost"; 2], Some(Remedy::ReplaceOrRemove), unused),
        (O::Absent, Drain::No, true, ["lost"; 2], Some(Remedy::ConnectOrReplace), lost),
        (O::Absent, Drain::No, false, ["lost"; 2], Some(Remedy::ConnectOrReplace), unused),
        (O::Hung, Drain::No, true, ["failed"; 2], Some(Remedy::AwaitDisk), lost),
        (O::Hung, Drain::No, false, ["failed"; 2], Some(Remedy::AwaitDisk), unused),
        (O::Failed, Drain::No, true, ["failed"; 2], Some(Remedy::ReconnectOrReplace), lost),
        (O::Failed, Drain::Done, false, ["failed"; 2], Some(Remedy::ReplaceOrRemove), unused),
    ];

    for row @ (observation, drain, is_needed, words, remedy, codes) in table {
        let [single, networked] = [None, Some("b")].map(|host| diagnose(&facts(host, observation, drain, is_needed)));
        assert_eq!((single.state, &single.why), (networked.state, &networked.why), "{row:?}");
        assert_eq!([single.state.word(false), networked.state.word(true)], words, "{row:?}");
        assert_eq!([single.remedy(), networked.remedy()], [remedy; 2], "{row:?}");
        assert_eq!([code(&single), code(&networked)], codes, "{row:?}");
    }
}

#[test]
fn only_a_leader_can_lack_contact_with_a_disk() {
    let silent = Contact::Observed { observation: Observation::Slow { seconds: 2 }, why: None, answers_leader: false };
    for (contact, word, expected) in [
        (silent, "down", "OsdUnreachable"),
        (Contact::Unreported, "unknown", "OsdUnreported"),
        (Contact::NodeDown { is_out: false }, "down", ""),
        (Contact::NodeDown { is_out: true }, "out", ""),
    ] {
        let diagnosis = diagnose(&DiskFacts { contact, ..facts(Some("b"), Observation::Serving, Drain::No, true) });
        assert_eq!((diagnosis.state.word(true), code(&diagnosis)), (word, expected));
    }
}

#[test]
fn a_hung_disk_keeps_its_released_reason_and_is_awaited() {
    let mut verdict = Verdict::default();
    verdict.add("", [None, Some("b")].map(|host| diagnose(&facts(host, Observation::Hung, Drain::No, true)).condition.unwrap()));

    assert_eq!(verdict.reasons, ["osd.3 is lost: EIO", "osd.3 on b: EIO"]);
    assert!(verdict.conditions.iter().all(|found| found.text.contains("next step: wait")), "{verdict:?}");
}
