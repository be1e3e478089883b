//! Reports of fio 3.33, captured (latency tables cut out).

use holdfast_bench_harness::Job;
use holdfast_bench_harness::for_tests::{embedded, parse};
use serde_json::json;

fn job(name: &str) -> Job {
    embedded().into_iter().find(|j| j.name == name).unwrap()
}

#[test]
fn a_read_at_depth_is_read_from_its_own_side() {
    let run = parse(include_str!("samples/randread-qd32.json"), &job("randread-qd32")).unwrap();
    assert_eq!((run.value.round(), run.ops), (65900.0, 65966));
    // 6.4 % user and 36.1 % system of one second.
    assert_eq!(run.client_cpu_us.unwrap().round(), 425_000.0);
}

#[test]
fn sequential_rates_are_mebibytes() {
    let run = parse(include_str!("samples/seq-write.json"), &job("seq-write")).unwrap();
    assert_eq!((run.value * 1048576.0).round(), 2447026509.0);
}

#[test]
fn many_writers_are_one_group_and_the_prepare_step_is_not_among_them() {
    let report = include_str!("samples/randwrite-qd32-fdatasync.json");
    let run = parse(report, &job("randwrite-qd32-fdatasync")).unwrap();
    assert_eq!((run.value.round(), run.ops), (62306.0, 62368));
    // Shares are of 32 seconds.
    assert_eq!(run.client_cpu_us.unwrap().round(), 1_411_000.0);
}

#[test]
fn a_job_under_load_has_the_latency_of_its_small_requests_and_needs_its_stream() {
    let group = |name: &str, ns: u64| {
        let percentile = json!({ "50.000000": ns, "99.000000": 2 * ns, "99.900000": 3 * ns });
        let write = json!({ "total_ios": 7, "bw_bytes": ns << 20, "lat_ns": { "percentile": percentile } });
        json!({ "jobname": name, "error": 0, "usr_cpu": 1, "sys_cpu": 1, "job_runtime": ns, "write": write })
    };
    let job = job("loaded-randwrite-sync");
    let mut report = json!({ "jobs": [group("stream", 9000), group(&job.name, 2000)] });
    let run = parse(&report.to_string(), &job).unwrap();
    assert_eq!((run.value, run.latency_us["write"].p99, run.ops, run.stream_mib_per_second), (2.0, 4.0, 7, Some(9000.0)));
    report["jobs"][0]["error"] = 28.into();
    let error = format!("{:#}", parse(&report.to_string(), &job).unwrap_err());
    assert!(error.contains("section stream") && error.contains("No space left"), "{error}");
}

#[test]
fn warnings_before_the_report_are_skipped() {
    let report = format!("note: both iodepth >= 1 and {{synchronous}}\n{}", include_str!("samples/seq-write.json"));
    assert!(parse(&report, &job("seq-write")).is_ok());
}

#[test]
fn a_failed_or_cut_report_is_an_error() {
    let report = include_str!("samples/seq-write.json");
    let failed = report.replace("\"error\": 0", "\"error\": 28");
    let error = format!("{:#}", parse(&failed, &job("seq-write")).unwrap_err());
    assert!(error.contains("No space left"), "{error}");
    assert!(parse(&report.replace("\"total_ios\": 2336", "\"total_ios\": 0"), &job("seq-write")).is_err());
    for cut in (0..report.len()).step_by(50).filter(|&i| report.is_char_boundary(i)) {
        assert!(parse(&report[..cut], &job("seq-write")).is_err());
    }
}
