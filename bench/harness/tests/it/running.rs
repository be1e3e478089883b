//! Whole runs over plain folders with a stand-in for fio, which notes how it was called and answers with figures that
//! depend on the folder.

use holdfast_bench_harness::for_tests::{Buffers, Fio, Ladder, Session, Target, add_settled_read, embedded, parse};
use holdfast_bench_harness::{Common, FioOptions, Row};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// Appends a line to `calls` for each call, and fails in the directory `full`.
const STAND_IN: &str = r#"#!/bin/sh
[ "$1" = --version ] && { echo fio-3.33; exit 0; }
set -f
place=$(basename "$(pwd -P)")
echo $place $(grep -E '^(\[|size|offset|runtime|time_based)' ../job.fio) >> ../calls
case $place in
    full) echo "fio: No space left on device" >&2; exit 1 ;;
    a) rate=1000 ;;
    *) rate=600 ;;
esac
echo '{ "jobs": [ { "error": 0, "usr_cpu": 1, "sys_cpu": 2, "job_runtime": 1000, "write": { "iops": '$rate', "total_ios": '$rate',
  "lat_ns": { "percentile": { "50.000000": 1000, "99.000000": 2000, "99.900000": 3500 } } } } ] }'
"#;

/// Runs two rounds. Returns the rows, the calls of fio and the failures.
fn measure(jobs: &[&str], targets: &[&str]) -> (Vec<Row>, Vec<String>, Vec<String>) {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (work, program) = (dir.path(), dir.path().join("fio"));
    std::fs::write(&program, STAND_IN).unwrap();
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
    let mut all = embedded();
    add_settled_read(&mut all);
    let jobs: Vec<_> = all.into_iter().filter(|job| jobs.contains(&job.name.as_str())).collect();
    let targets: Vec<_> = targets.iter().map(|name| Target::at(name, &work.join(name))).collect();
    let common_file = targets[0].path.join("holdfast-fio.dat");
    std::fs::create_dir(&targets[0].path).unwrap();
    std::fs::write(&common_file, "").unwrap();
    let [runtime, sustain, settle] = [1, 9, 0].map(Duration::from_secs);
    let options = FioOptions { file_bytes: 64 << 20, runtime, sustain, settle };
    let ladder = Ladder {
        fio: &Fio::find(&program).unwrap(),
        jobs: &jobs,
        buffers: Buffers::allocate(&jobs),
        options,
        work,
        emulated: Vec::new(),
        disks: Vec::new(),
    };
    let mut session = Session::start(Common { rounds: 2, ..Common::default() }).unwrap();
    let mut cells = ladder.plan(&mut session, targets.len()).unwrap();
    ladder.climb(&mut session, &mut cells, &targets).unwrap();
    assert!(common_file.exists());
    let calls = std::fs::read_to_string(work.join("calls")).unwrap().lines().map(String::from).collect();
    (cells.into_iter().map(|cell| cell.finish()).collect(), calls, session.failures)
}

#[test]
fn a_run_prepares_once_and_interleaves_rungs_round_by_round() {
    let (rows, calls, failures) = measure(&["randwrite-qd32-fdatasync"], &["a", "b"]);
    assert!(failures.is_empty(), "{failures:?}");
    assert_eq!(calls[..2], ["a [prepare] size=2097152", "b [prepare] size=2097152"]);
    assert_eq!(
        calls[2..],
        ["a", "b", "b", "a"].map(|at| format!("{at} [randwrite-qd32-fdatasync] size=2097152 runtime=1000ms time_based=1"))
    );
    let b = &rows[0].columns[1];
    assert_eq!((b.percent, b.client_cpu_us_per_op, b.latency_us["write"].p999), (Some(60.0), Some(50.0), 3.5));
}

#[test]
fn measured_writes_replace_the_preparation_and_reads_make_one_pass() {
    let read = "a [aged-read] size=67108864 runtime=1000ms time_based=0";
    let expected = [
        "a [first-write] offset=0 size=33554432",
        "a [first-write] offset=33554432 size=33554432",
        "a [sustained-randwrite] size=67108864 runtime=9000ms time_based=1",
        read,
        read,
    ];
    assert_eq!(measure(&["first-write", "sustained-randwrite", "aged-read"], &["a"]).1, expected);
    assert_eq!(
        measure(&["aged-read"], &["a"]).1,
        ["a [prepare] size=67108864 [age] time_based=1 size=67108864 runtime=9000ms", read, read]
    );
}

#[test]
fn the_second_read_of_an_aged_file_overwrites_nothing() {
    let (rows, calls, _) = measure(&["aged-read", "settled-read"], &["a"]);
    assert_eq!(calls[1..], ["a [aged-read] size=67108864 runtime=1000ms time_based=0"; 4]);
    assert!(rows[0].title.contains("straight after") && rows[1].job == "settled-read");
}

#[test]
fn a_sequential_overwrite_makes_one_whole_pass() {
    let (rows, calls, _) = measure(&["seq-write"], &["a"]);
    assert_eq!(calls[1..], ["a [seq-write] size=67108864"; 2]);
    assert!(rows[0].fio_options[0].contains("end_fsync=1"));
}

#[test]
fn removing_the_files_of_32_workers_keeps_the_common_file() {
    assert!(measure(&["randwrite-qd32-fdatasync", "mixed-70-30"], &["a"]).2.is_empty());
}

#[test]
fn each_target_is_measured_straight_after_its_own_updates() {
    let (_, calls, _) = measure(&["updated-randread"], &["a", "b"]);
    let steps: Vec<_> = calls.iter().map(|call| call.split_inclusive(']').next().unwrap()).collect();
    assert_eq!(steps, ["a [prepare]", "b [prepare]", "a [update]", "a [updated-randread]", "b [update]", "b [updated-randread]"]);
    assert!(!calls[0].contains("update") && calls[2].contains("runtime=9000ms") && calls[3].contains("runtime=1000ms"));
}

#[test]
fn fio_runs_parallel_streams_and_small_files_and_only_the_last_set_stays() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (work, fio) = (dir.path(), Fio::find(Path::new("fio")).unwrap());
    let jobs: Vec<_> = embedded().into_iter().filter(|job| !job.is_quick() && job.unit == "MiB/s").collect();
    let options = FioOptions { file_bytes: 8 << 20, runtime: Duration::from_secs(60), sustain: Duration::ZERO, settle: Duration::ZERO };
    let ladder =
        Ladder { fio: &fio, jobs: &jobs, buffers: Buffers::allocate(&jobs), options, work, emulated: Vec::new(), disks: Vec::new() };
    let mut session = Session::start(Common { rounds: 1, ..Common::default() }).unwrap();
    let mut cells = ladder.plan(&mut session, 1).unwrap();
    ladder.climb(&mut session, &mut cells, &[Target::at("a", &work.join("a"))]).unwrap();
    assert!(session.failures.is_empty(), "{:?}", session.failures);
    assert_eq!((cells.len(), std::fs::read_dir(work.join("a")).unwrap().count()), (6, 48));
    for (cell, kib) in cells.into_iter().zip([8 << 10, 8 << 10, 12 << 10, 12 << 10, 48 * 300, 48 * 300]) {
        assert_eq!(cell.series[0].rounds()[0].bytes, kib << 10, "{}", cell.row.job);
        let row = cell.finish();
        assert!(row.columns[0].latency_us.values().next().unwrap().mean.unwrap() > 0.0);
        let noted = session.environment.notes.iter().any(|note| note.contains("no contiguous buffer"));
        assert_eq!(row.buffer.unwrap().contiguous, !noted);
    }
}

#[test]
fn the_files_of_the_jobs_under_load_run_by_hand_and_belong_to_a_quick_run() {
    for name in ["loaded-randread", "loaded-randwrite-sync"] {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let text = std::fs::read_to_string(format!("{}/../../fio-jobs/{name}.fio", env!("CARGO_MANIFEST_DIR"))).unwrap();
        let short = text.replace("size=512m", "size=2m").replace("runtime=10", "runtime=300ms").replace("runtime=11", "runtime=330ms");
        std::fs::write(dir.path().join("job.fio"), short).unwrap();
        let output = Command::new("fio").args(["--output-format=json", "job.fio"]).current_dir(&dir).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let job = embedded().into_iter().find(|job| job.name == name).unwrap();
        let run = parse(&String::from_utf8_lossy(&output.stdout), &job).unwrap();
        assert!(run.value > 0.0 && run.stream_mib_per_second > Some(0.0) && job.is_quick(), "{run:?}");
        assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 3, "the job file and the two prepared files");
    }
}

#[test]
fn a_rung_that_fails_is_a_hole_and_a_note_not_a_figure() {
    let (rows, _, failures) = measure(&["first-write", "randread-qd1"], &["full", "b"]);
    for (row, failure) in rows.iter().zip(&failures) {
        assert!(row.columns[0].stats.is_none() && row.columns[1].stats.is_some() && row.columns[1].percent.is_none());
        assert!(failure.starts_with(&format!("{}: full failed", row.job)) && failure.contains("No space left"), "{failure}");
    }
    assert_eq!(failures.len(), 2);
}

#[test]
fn a_missing_fio_is_named_with_what_to_install() {
    let error = Fio::find(Path::new("/no/such/fio")).err().unwrap().to_string();
    assert!(error.contains("fio is not installed") && error.contains("apt-get install fio"), "{error}");
    assert!(Fio::find(Path::new("/bin/true")).err().unwrap().to_string().contains("is not fio"));
}
