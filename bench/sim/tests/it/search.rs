//! The random search: saved plans and a few fixed seeds by default, and fresh seeds in the long suite.

use holdfast_bench_sim::Bug;
use holdfast_bench_sim::coverage::{Coverage, Kind};
use holdfast_bench_sim::search::{Campaign, Plan, Report, joining, on_deep_stack, run, shrink};
use holdfast_objstore_base::failpoint::must_reach;
use std::time::Duration;

/// The long suite stops starting plans at this count.
const FRESH_PLANS: u64 = 500;
/// The seeds within which a planted bug must show.
const PLANTED_SEEDS_MAX: u64 = 400;

fn pass(plan: &Plan) -> Report {
    on_deep_stack(|| run(plan, None, true)).unwrap_or_else(|failure| panic!("{failure}\n{plan}"))
}

/// Saved plans with more lines, or with the line `# long`, run in the long suite.
const SHORT_PLAN_LINES_MAX: usize = 32;

/// Each file in `plans` once broke a property. Its first lines say how.
fn pass_saved_plans(are_short: bool) {
    let mut count = 0;
    for entry in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/plans")).unwrap() {
        let path = entry.unwrap().path();
        let text = std::fs::read_to_string(&path).unwrap();
        if (text.lines().count() <= SHORT_PLAN_LINES_MAX && text.lines().all(|line| line != "# long")) == are_short {
            println!("{}", path.display());
            pass(&text.parse().unwrap());
            count += 1;
        }
    }
    assert!(count > 0);
}

#[test]
fn saved_plans_keep_every_property() {
    pass_saved_plans(true);
}

#[test]
#[ignore = "full: long plans"]
fn long_saved_plans_keep_every_property() {
    pass_saved_plans(false);
}

#[test]
fn a_mapped_page_that_waits_for_osds_costs_no_eviction_at_another_recall() {
    let plan = "settings seed=990684230365 hosts=3 disks=1 k=1 m=1 segment_kib=17408 segments=24 hard_disks=1 pace=10 checkpoint_kib=256 \
                day=20 place=1 jitter=10
                change-disk how=2 pause=300 seed=5405
                store file=2 path=2 seed=2850
                stream kib=20 gap=300 overlap=1 seed=5876
                hurt-disk disk=5 pause=15 seed=2681
                share file=2 mounts=7 calls=30 pause=1500 seed=9274
                appends mounts=2 count=6 cells=40 calls=30 direct=100 reopens=40 gap=100 pause=1500 seed=9315
                idle seconds=25";
    assert_eq!(pass(&plan.parse().unwrap()).coverage.count(Kind::Mark, "meta.recall_unanswered"), 0);
}

#[test]
fn an_exhausted_cluster_keeps_its_reservations_and_refuses_promptly() {
    for layout in ["hosts=1 disks=3", "hosts=3 disks=1"] {
        let settings = format!("settings seed=1 {layout} k=1 m=1 segment_kib=4352 segments=12 pace=10 checkpoint_kib=256 day=5");
        let steps =
            "stream kib=300 gap=300 overlap=1\nfill mount=1 percent=100\nidle seconds=15\nfill mount=2 percent=100\nfill percent=100";
        let report = pass(&format!("{settings}\n{steps}").parse().unwrap());
        assert_eq!(report.coverage.count(Kind::Event, "prompt refusals"), 3, "{layout}");
    }
}

#[test]
fn a_mount_that_learns_of_no_sync_keeps_its_closed_and_renamed_files() {
    for layout in ["hosts=1 disks=4", "hosts=3 disks=1"] {
        let plan = format!(
            "settings seed=1 {layout} k=2 m=1 segment_kib=4352 segments=48 pace=10 checkpoint_kib=256 day=5 commits=1 closing_mounts=1
             write path=0 kib=3
             write path=1 kib=300
             rename path=0 to=2
             write mount=1 path=3 kib=20
             sync mount=1
             write path=4 kib=0
             power-cut"
        );
        assert!(pass(&plan.parse().unwrap()).coverage.count(Kind::Event, "closes that commit") >= 3, "{layout}");
    }
}

/// The first step gives the mount its directory and its ids. A `;` ends a line of `steps`.
fn plan_with_archives(steps: &str) -> Plan {
    let settings = "settings seed=1 hosts=3 disks=1 k=2 m=1 segment_kib=1024 segments=64 checkpoint_kib=256 day=5 commits=1 archives=1";
    format!("{settings}\nmove-in count=1 kib=70 seed=1\nsync\n{}", steps.replace(';', "\n")).parse().unwrap()
}

const EVICTION: &str = "isolate seconds=30; move-in count=3 kib=70 seed=2; meddle mount=1";
/// The first file's name is committed, and the second mount overwrites that file. The other two can return.
const SECOND_WRITER: &str = "move-in count=3 kib=70 early=1 seed=2; isolate seconds=30; meddle mount=1 how=1";

#[test]
fn closed_new_files_outlive_an_eviction_a_failover_a_blackout_and_a_second_writer() {
    for (steps, returned, archived) in [
        (EVICTION, 3, 0),
        ("isolate seconds=30; move-in count=3 kib=70 seed=2; power-cut host=4 seconds=1 pause=2000", 3, 0),
        ("move-in count=3 kib=300 seed=2; blackout seconds=1", 0, 0),
        (SECOND_WRITER, 2, 0),
    ] {
        let coverage = pass(&plan_with_archives(steps)).coverage;
        let count = |what: &str| coverage.count(Kind::Event, &format!("closed new files {what}"));
        assert_eq!((count("that have returned"), count("found in an archive")), (returned, archived), "{steps}");
        assert!(count("judged") >= 2, "{steps}");
    }
}

#[test]
fn a_closed_file_that_vanishes_and_a_repeated_overwrite_are_caught() {
    for (bug, steps, evidence) in [(Bug::NoArchive, EVICTION, "has vanished"), (Bug::UncheckedReturn, SECOND_WRITER, "m/i0/2-0")] {
        let failure = on_deep_stack(|| run(&plan_with_archives(steps), Some(bug), false)).unwrap_err();
        assert!(failure.promise == "Kept" && failure.why.contains(evidence), "{failure}");
    }
}

#[test]
fn compressed_shards_survive_rot_and_power_cuts() {
    for layout in ["hosts=1 disks=3", "hosts=3 disks=1"] {
        let plan = format!(
            "settings seed=1 {layout} k=2 m=1 segment_kib=4352 segments=48 pace=10 checkpoint_kib=256 day=5 cold_ms=300
             compress
             make-many count=12 kib=70
             power-cut
             hurt-disk disk=1 how=4 seed=1
             scrub deep=1
             compress off=1
             make-many count=30 kib=8
             idle seconds=10"
        );
        assert!(pass(&plan.parse().unwrap()).coverage.count(Kind::Event, "shards compressed") > 0, "{layout}");
    }
}

#[test]
fn nodes_that_spoil_parity_break_no_property() {
    let settings = "settings seed=2 hosts=3 disks=2 k=4 m=2 segment_kib=4352 segments=48 pace=10 checkpoint_kib=256 day=5 node_parity=1";
    let steps = (0..6).rev().map(|how| {
        format!("spoil-parity host={} how={how} ms=3000 seconds=1\nstream path={how} kib=70 gap=30 direct=1\nidle seconds=5\n", how % 3)
    });
    let unspoiled = "stream path=1 kib=70 gap=30 direct=1\n";
    let report = pass(&format!("{settings}\n{}{unspoiled}", String::from_iter(steps)).parse().unwrap());

    assert_eq!(report.coverage.count(Kind::Event, "faults while computing parity"), 6);
    for mark in ["client.parity_declined", "client.parity_late", "client.parity_wrong", "client.flushed_early"] {
        assert!(report.coverage.count(Kind::Mark, mark) > 0, "{mark}");
    }
}

#[test]
fn power_cuts_meet_the_held_buffers_of_direct_streams() {
    for layout in ["hosts=1 disks=4", "hosts=3 disks=1"] {
        // With K = 2, the first and the third piece of a stream are held during the gap behind them.
        let cut =
            |pause: u64| format!("stream path=1 kib=1024 gap=300 direct=1 overlap=1\npower-cut pause={pause} seconds=1\nidle seconds=10\n");
        let plan = format!(
            "settings seed=1 {layout} k=2 m=1 segment_kib=4352 segments=48 pace=10 checkpoint_kib=256 day=5
             write kib=3072 direct=1 sync=1
             {}",
            [150, 450, 750].map(cut).concat()
        );
        assert!(pass(&plan.parse().unwrap()).coverage.count(Kind::Mark, "vfs.held_stripe") > 0, "{layout}");
    }
}

#[test]
fn ordinary_steps_reach_the_paths_of_idle_mounts_small_files_and_updated_files() {
    let settings = "settings seed=1 hosts=3 disks=1 k=2 m=1 segment_kib=4352 segments=48 pace=10 checkpoint_kib=256 day=5";
    let cases: [(&str, &[&str]); 3] = [
        (
            "cold_ms=0; write mount=1 kib=1; make-many count=30 kib=8; idle seconds=7; walk mount=1 dir=3",
            &["meta.writes_allowed", "vfs.inline_overflow", "vfs.downgraded"],
        ),
        ("cold_ms=300; scan kib=300 count=24 gap=1500", &["vfs.chunks_moved"]),
        ("cold_ms=0; scan kib=300 count=24 misses=1", &["client.ranges_missed"]),
    ];

    let mut unreached: Vec<&str> = Vec::new();
    for (rest, marks) in cases {
        let report = pass(&format!("{settings} {}", rest.replace(';', "\n")).parse().unwrap());
        unreached.extend(marks.iter().copied().filter(|mark| report.coverage.count(Kind::Mark, mark) == 0));
    }
    assert!(unreached.is_empty(), "{unreached:?}");
}

#[test]
fn walks_and_commits_reach_hints_guesses_and_flushed_puts() {
    let plan = "settings seed=1 hosts=3 disks=1 k=2 m=1 segment_kib=1024 segments=64 checkpoint_kib=256 day=5
                hand-over other=1 third=2 how=1 then=1
                hand-over other=1 third=2 nested=1 how=1 then=1
                hand-over other=1 third=2 how=0 then=3
                commit count=5 kib=24
                commit count=2 kib=70";
    let coverage = pass(&plan.parse().unwrap()).coverage;

    for mark in ["vfs.hint_followed", "vfs.listed_ahead", "vfs.opens_guessed", "vfs.long_inline", "client.put_flushed"] {
        assert!(coverage.count(Kind::Mark, mark) > 0, "{mark}");
    }
}

#[test]
fn a_cluster_at_the_previous_level_is_raised_beside_writes_and_keeps_it_through_a_restore() {
    let plan = "settings seed=1 hosts=3 disks=1 k=2 m=1 segment_kib=1024 segments=64 checkpoint_kib=256 day=5 previous_level=1
                write kib=70 sync=1
                put path=1 kib=20
                backup
                stream path=2 kib=70 gap=300 overlap=1
                upgrade host=1
                write mount=1 path=3 kib=70 sync=1
                power-cut seconds=1
                restore-metadata";

    assert_eq!(pass(&plan.parse().unwrap()).coverage.count(Kind::Event, "format levels raised"), 1);
}

#[test]
fn a_full_flash_is_bypassed_and_drained_beside_snapshots_and_clones() {
    let _reached = must_reach(&["client.flash_full", "meta.flash_drained"]);
    let plan = "settings seed=1 hosts=3 disks=2 k=2 m=1 segment_kib=1024 segments=24 pace=10 checkpoint_kib=256 day=5
                fast-class class=1
                repack how=1
                write kib=40 direct=1 sync=1
                snapshot
                clone count=1
                flood-flash count=500
                write path=1 kib=40 direct=1 sync=1
                repack how=2
                change-disk disk=0 how=0
                idle seconds=25";
    let coverage = pass(&plan.parse().unwrap()).coverage;
    for mark in ["client.write_on_flash", "client.flash_full", "meta.flash_drained"] {
        assert!(coverage.count(Kind::Mark, mark) > 0, "{mark}");
    }
}

#[test]
fn a_cluster_that_began_with_one_disk_or_host_keeps_its_promises() {
    for (layout, event) in [("hosts=1 disks=6 k=4 m=2", "one disk"), ("hosts=3 disks=1 k=2 m=1", "one host")] {
        let plan = format!(
            "settings seed=1 grows=1 {layout} segment_kib=4352 segments=48 pace=10 checkpoint_kib=64 day=5
             write kib=70 sync=1
             inflict hosts=1"
        );
        assert_eq!(pass(&plan.parse().unwrap()).coverage.count(Kind::Event, &format!("clusters grown from {event}")), 1);
    }
}

#[test]
#[ignore = "full: thousands of writes"]
fn short_writes_wait_for_packing_and_fill_the_cluster() {
    let _reached = must_reach(&["meta.copies_packed_for_space"]);
    let plan = "settings seed=1 hosts=3 disks=2 k=4 m=2 segment_kib=4352 segments=16 pace=10 checkpoint_kib=256 day=5
                fill-short";
    assert_eq!(pass(&plan.parse().unwrap()).coverage.count(Kind::Event, "clusters filled with short writes"), 1);
}

/// Returns how often a mount has reported waiting names.
fn hinder(layout: &str, steps: &[String]) -> u64 {
    let settings = format!("settings seed=1 {layout} k=1 m=1 segment_kib=4352 segments=48 pace=10 checkpoint_kib=256 day=5");
    let report = pass(&format!("{settings}\n{}", steps.join("\n")).parse().unwrap());

    // A step makes 14 calls, and follows a path for eight of them.
    assert!(report.coverage.count(Kind::Event, "calls beside a hindered mount") >= 22 * steps.len() as u64 / 2, "{layout}");
    report.coverage.count(Kind::Mark, "vfs.waiting_names_reported")
}

#[test]
fn a_hindered_mount_delays_only_the_calls_that_touch_its_changes() {
    let steps =
        ["hinder how=0 contend=1 then=2 delete=1 seed=1", "hinder how=1 then=1 waiter=1 seed=2", "hinder how=2 then=3 idle=5 seed=3"];
    assert!(hinder("hosts=3 disks=1", &steps.map(String::from)) >= 2);
}

#[test]
#[ignore = "full: 48 steps"]
fn every_hindrance_delays_only_the_calls_that_touch_its_changes() {
    let step = |n: u64| format!("hinder how={} then={} contend={} waiter={} ms={} seed={n}", n % 3, n / 3 % 4, n / 12, n % 2, n % 5 * 1500);
    for layout in ["hosts=1 disks=2", "hosts=3 disks=1"] {
        assert!(hinder(layout, &Vec::from_iter((0..24).map(step))) >= 8, "{layout}");
    }
}

fn linger(settings: &str, kinds: std::ops::Range<u64>) -> Plan {
    let step =
        |n| format!("linger meanwhile={n} mount={} kib=70 direct={} walk={} sync={} seed={n}\n", n % 3, n / 2 % 2, n % 4, (n + 1) % 2);
    let steps = String::from_iter(kinds.map(step));
    format!("settings seed=1 hosts=3 pace=10 checkpoint_kib=256 day=20 lease=5 {settings}\n{steps}").parse().unwrap()
}

#[test]
fn a_mount_lingers_beside_snapshots_a_drain_a_reader_a_failover_and_a_full_cluster() {
    let mut coverage = pass(&linger("disks=2 k=2 m=1 segment_kib=1024 segments=64", 0..6)).coverage;
    coverage.join(&pass(&linger("disks=1 k=1 m=1 segment_kib=4352 segments=12", 6..7)).coverage);

    let events = Vec::from_iter(coverage.of(Kind::Event).filter(|(event, _)| event.starts_with("pauses with")));
    assert!(events.len() == 7 && events.iter().all(|(_, count)| *count == 1), "{events:?}");
    assert_eq!((coverage.count(Kind::Mark, "meta.resumed"), coverage.count(Kind::Event, "osds removed")), (3, 1));
    assert!(coverage.count(Kind::Mark, "meta.revoked_for_guess") > 0);
}

#[test]
fn a_late_write_is_not_excused_by_its_eviction() {
    let plan = linger("disks=1 k=1 m=1 segment_kib=1024 segments=64", 3..4);
    let failure = on_deep_stack(|| run(&plan, Some(Bug::LateWrite), false)).unwrap_err();
    assert!(failure.why.contains("arrived after another client"), "{failure}");
}

#[test]
fn fixed_seeds_keep_every_property() {
    let outcome = Campaign { first: 1, seeds: 3, threads: 1, ..Campaign::default() }.run(&|_| {});
    assert!(outcome.plans == 3 && outcome.failures.is_empty(), "{outcome}");
}

#[test]
#[ignore = "full: 500 plans"]
fn fresh_seeds_keep_every_property() {
    let _reached = must_reach(&["repair.failed", "wal.set_refused", "wal.fill_failed"]);
    let campaign = Campaign { seeds: FRESH_PLANS, failures_max: 5, ..Campaign::default() };
    println!("seeds from {}", campaign.first);
    let outcome = campaign.run(&|failure| println!("{failure}"));
    println!("==== summary\n{}\n{outcome}\n==== end", joining::table(&outcome.coverage));
    assert!(outcome.failures.is_empty(), "{outcome}");
    let lacking = joining::lacking(&outcome.coverage);
    assert!(lacking.is_empty(), "no plan reached {lacking:?}");
}

#[test]
#[ignore = "full: 20,000 episodes"]
fn fresh_episodes_keep_every_property() {
    let campaign = Campaign { seeds: FRESH_PLANS, failures_max: 5, has_episodes: true, ..Campaign::default() };
    println!("seeds from {}", campaign.first);
    let outcome = campaign.run(&|failure| println!("{failure}"));
    println!("==== summary\n{outcome}\n==== end");
    assert!(outcome.failures.is_empty(), "{outcome}");
    let held = ["Command", "Delegation", "Lookup", "Map", "Write", "Flush", "Read"].map(|point| format!("tasks held at {point}"));
    for event in held.iter().map(String::as_str).chain(["faults inside calls"]) {
        assert!(outcome.coverage.count(Kind::Event, event) > 0, "no episode had {event}");
    }
}

#[test]
fn episodes_hold_tasks_and_replay_from_their_text() {
    let mut plan = Plan::draw_episodes(1);
    plan.steps.truncate(60);
    let report = pass(&plan);
    assert!(report.coverage.of(Kind::Event).any(|(event, _)| event.starts_with("tasks held")));
    assert_eq!(report.digest, pass(&plan.to_string().parse().unwrap()).digest);
}

/// The steps are separated by semicolons. None overlaps another, so the result does not depend on a schedule.
fn on_one_disk(steps: &str) -> Plan {
    let settings = "settings seed=1 hosts=1 disks=1 k=1 segment_kib=4352 segments=12 pace=10 checkpoint_kib=64 day=5 commits=2";
    format!("{settings}\n{}", steps.replace(';', "\n")).parse().unwrap()
}

#[test]
fn an_error_without_a_cause_of_its_own_is_not_excused() {
    for (bug, steps) in [
        (Bug::BystanderError, "write kib=1; evict; idle seconds=1; write mount=1 path=1"),
        (Bug::ErrorAfterHealing, "write kib=1; evict; check; write path=1"),
        (Bug::FullAtHalf, "fill percent=100"),
    ] {
        let plan = on_one_disk(steps);
        pass(&plan);
        let failure = on_deep_stack(|| run(&plan, Some(bug), false)).unwrap_err();
        assert_eq!((failure.promise, failure.steps), ("Told", plan.steps.len()), "{failure}");
    }
}

#[test]
fn a_refused_reservation_is_not_excused() {
    let failure = on_deep_stack(|| run(&on_one_disk("fill percent=100"), Some(Bug::OverstatedSpace), false)).unwrap_err();
    assert!(failure.why.contains("sound disks refused a reserved write"), "{failure}");
}

#[test]
fn a_late_refusal_is_not_excused() {
    let plan = on_one_disk("fill percent=100");
    let failure = on_deep_stack(|| run(&plan, Some(Bug::LateRefusal), false)).unwrap_err();
    assert!(failure.why.contains("an exhausted site took"), "{failure}");
}

#[test]
fn a_promotion_excuses_only_the_copies_that_the_replica_had() {
    let copies = "copy count=9 to=1 whole=1";
    let plan: Plan = format!(
        "settings seed=1 hosts=1 disks=1 k=1 segment_kib=4352 segments=17 pace=10 checkpoint_kib=64 day=20 place=1 commits=1
         write kib=3500\nreplicate place=1\nsync-replica place=1\npromote place=1\ndemote place=1
         sync-replica place=1\ndemote place=11\npromote place=1\n{copies}"
    )
    .parse()
    .unwrap();
    assert_eq!(pass(&plan).coverage.count(Kind::Event, "replicas promoted"), 2);

    let failure = on_deep_stack(|| run(&plan, Some(Bug::UnsharedCopy), false)).unwrap_err();
    assert!(failure.why.contains("at rest, the OSDs hold"), "{failure}");
}

#[test]
fn a_drain_excuses_no_early_refusal() {
    let plan: Plan = "settings seed=1 hosts=2 disks=2 voters=1 k=1 m=1 segment_kib=4352 segments=16 pace=10 checkpoint_kib=64 day=20
                      change-disk disk=1\nidle seconds=2\nfill percent=100"
        .parse()
        .unwrap();
    let failure = on_deep_stack(|| run(&plan, Some(Bug::FullAtHalf), false)).unwrap_err();
    assert!(failure.why.contains("of the space is needed, but: filling"), "{failure}");
}

#[test]
fn accepted_data_outlasts_a_shortage_and_its_loss_is_not_excused() {
    for shortage in ["refuse-stripes seconds=4", "write path=1 kib=20 sync=1; fill-filesystem all=1 seconds=20"] {
        let plan = on_one_disk(&format!("{shortage}; write kib=12000 pause=500; read pause=2000"));
        assert!(pass(&plan).coverage.count(Kind::Mark, "vfs.space_awaited") > 0, "{shortage}");
    }

    let plan = on_one_disk("refuse-stripes seconds=4; write kib=70 pause=500; read pause=2000");
    assert_eq!(pass(&plan).coverage.count(Kind::Event, "deletions during a stall"), 1);
    let failure = on_deep_stack(|| run(&plan, Some(Bug::DroppedWhenFull), false)).unwrap_err();
    assert!(failure.why.contains("nothing in the plan explains this error"), "{failure}");
}

#[test]
fn a_deletion_that_waits_for_space_is_not_excused() {
    let plan = on_one_disk("refuse-stripes seconds=4; write kib=70 pause=500; read pause=2000");
    let failure = on_deep_stack(|| run(&plan, Some(Bug::UnlinkAwaitsSpace), false)).unwrap_err();
    assert!(failure.why.contains("frees no space while its writes wait"), "{failure}");
}

#[test]
fn a_user_reaches_a_quota_and_undoes_deletions() {
    let report = pass(&on_one_disk("versioning tree=1; exceed-quota pieces=3; undo; undo remake=1; undo remake=1 overwrite=1"));
    assert_eq!(report.coverage.count(Kind::Event, "incomplete versions judged"), 1);
    assert_eq!(report.coverage.count(Kind::Event, "restores by users judged"), 3);
    for command in ["VersionChange::RestoreAs", "HistoryChange::WriteRefused"] {
        assert!(report.coverage.count(Kind::Command, command) > 0, "{command}");
    }
}

#[test]
fn folders_are_shared_versions_are_copied_and_a_token_changes_its_bucket() {
    for (layout, tokens) in [("hosts=1 disks=3", 0), ("hosts=3 disks=1", 1)] {
        let plan = format!(
            "settings seed=1 {layout} k=2 m=1 segment_kib=4352 segments=48 pace=10 checkpoint_kib=256 day=5
             versioning tree=1
             share-folder remake=1
             share-folder private=1 delete=1 remake=1
             copy-version pieces=1
             copy-version pieces=80
             set-token
             idle seconds=25"
        );
        let coverage = pass(&plan.parse().unwrap()).coverage;
        let judged =
            ["shared folders", "copies of versions", "changed tokens"].map(|what| coverage.count(Kind::Event, &format!("{what} judged")));
        assert_eq!(judged, [2, 2, tokens], "{layout}");
    }
}

#[test]
fn a_refusal_beside_a_pending_deletion_is_not_excused() {
    let quotas = (0..6).map(|seed| format!("refill-quota account={} kib={} seed={seed}", seed % 3, [16, 3000][seed % 2]));
    let quotas = Vec::from_iter(quotas).join("; ");
    for (steps, event, count) in [(&*quotas, "refilled quotas judged", 6), ("refill-space percent=60", "refilled sites judged", 1)] {
        let plan = on_one_disk(steps);
        assert_eq!(pass(&plan).coverage.count(Kind::Event, event), count);

        let failure = on_deep_stack(|| run(&plan, Some(Bug::DeletedFilesCount), false).unwrap_err());
        assert!(failure.promise == "Told" && failure.to_string().contains(" after "), "{failure}");
    }
}

#[test]
fn owners_are_counted_through_every_kind_of_change_during_a_census_and_after_it() {
    let census = "owner-quota again=1 overlap=1";
    let changes =
        ["change-owners pieces=3", "put kib=1", "restore", "clone count=1 first=FIRST", "restart"].map(|step| format!("{step} pause=300"));
    let during = changes.each_ref().map(|step| format!("{census}; {}", step.replace("FIRST", "0"))).join("; idle seconds=2; ");
    let after = changes.join("; ").replace("FIRST", "1");
    let report = pass(&on_one_disk(&format!("write kib=1; snapshot; {during}; idle seconds=20; owner-quota overlap=1; {after}")));

    let events =
        Vec::from_iter(report.coverage.of(Kind::Event).filter(|(event, _)| event.contains("owners") || event.contains("of users")));
    assert!(events.len() == 16 && events.iter().all(|(_, count)| *count > 0), "{events:?}");
}

#[test]
fn a_failure_shrinks_to_its_episode() {
    let plan = on_one_disk("write path=2; check; write; evict; write mount=1 path=1 pause=1000; check; read; check");
    let bug = Some(Bug::BystanderError);
    let (short, failure) = on_deep_stack(|| shrink(&plan, run(&plan, bug, false).unwrap_err(), bug, Duration::MAX));
    assert_eq!((failure.promise, short.steps.len()), ("Told", 3), "{short}");
}

#[test]
fn a_plan_replays_from_its_text_with_the_same_trace_and_bytes() {
    for hosts in ["hosts=1 disks=4", "hosts=3 disks=1"] {
        let mut plan = Plan::draw(5, None);
        plan.steps.truncate(12);
        let steps = plan.to_string().split_once('\n').unwrap().1.to_owned();
        let text = format!("settings seed=5 {hosts} k=2 m=1 segment_kib=4352 segments=48 pace=10 checkpoint_kib=64 day=5\n{steps}");
        let plan: Plan = text.parse().unwrap();
        assert_eq!(plan.to_string(), text);
        let (first, second) = (pass(&plan), pass(&plan));
        assert_eq!(first.lines.iter().zip(&second.lines).find(|(a, b)| a != b), None);
        assert_eq!(first, second);
    }
}

#[test]
fn a_malformed_plan_is_refused_with_its_line() {
    let refusal = |text: &str| text.parse::<Plan>().map(drop).unwrap_err();
    assert_eq!(refusal("# nothing"), "the plan has no line of settings");
    assert_eq!(refusal("settings hosts=1"), "the settings lack disks");
    assert_eq!(refusal("settings\nfly"), "line 2: fly is not an action");
    assert_eq!(refusal("\nread path=one"), "line 2: path=one is not NAME=NUMBER");
}

#[test]
fn an_unused_command_worker_mark_or_pair_is_named() {
    let mut coverage = Coverage::default();
    coverage.add(Kind::Worker, "idler", 0);
    let unused = ["worker idler", "command SnapshotChange::Create", "mark meta.evicted", "pair Clones+Backups"];
    let lacking = joining::lacking(&coverage);
    assert!(unused.iter().all(|what| lacking.contains(&what.to_string())), "{lacking:?}");

    coverage.add(Kind::Mark, "meta.evicted", 1);
    assert_eq!(joining::lacking(&coverage).len(), lacking.len() - 1);
    assert_eq!(joining::stale_exceptions(), [""; 0]);
}

#[test]
fn a_failure_shrinks_to_the_steps_that_cause_it() {
    let text = "settings seed=1 hosts=1 disks=2 k=1 m=1 segment_kib=1024 segments=64 checkpoint_kib=64 day=5
        read path=1
        write path=2 kib=300 sync=1 direct=1";
    let (plan, bug) = (text.parse().unwrap(), Some(Bug::LostDelete));
    let (short, failure) = on_deep_stack(|| shrink(&plan, run(&plan, bug, false).unwrap_err(), bug, Duration::MAX));
    assert!(short.steps.len() < plan.steps.len(), "{short}");
    assert_eq!(failure.promise, "Bounded");
}

#[test]
#[ignore = "full: searches until each bug shows"]
fn every_planted_bug_is_found() {
    let mut lines = Vec::new();
    for (name, bug) in Bug::ALL {
        let outcome = Campaign { first: 1, seeds: PLANTED_SEEDS_MAX, failures_max: 1, bug: Some(bug), ..Campaign::default() }.run(&|_| {});
        let failure = outcome.failures.first().unwrap_or_else(|| panic!("{PLANTED_SEEDS_MAX} seeds do not find {name}"));
        pass(&Plan::draw(failure.seed, Some(bug)));
        lines.push(format!("{name}: seed {} breaks {}", failure.seed, failure.promise));
    }
    println!("==== summary\n{}\n==== end", lines.join("\n"));
}
