//! Job files of users. These tests only parse; fio does not run.

use holdfast_bench_harness::{Durability, Job, select_jobs};
use std::path::Path;

fn load(text: &str) -> Result<Vec<Job>, String> {
    let read = |path: &Path| match path.to_str().unwrap() {
        "jobs/mine.fio" => Ok(text.to_string()),
        "jobs/common.inc" => Ok("blocksize=1m".into()),
        "jobs/outside.inc" => Ok("filename=../x".into()),
        "jobs/cycle.inc" => Ok("include cycle.inc".into()),
        _ => anyhow::bail!("no such file"),
    };
    select_jobs(&["jobs/mine.fio".into()], &read).map_err(|error| format!("{error:#}"))
}

#[test]
fn each_stonewall_group_is_a_job_with_the_globals_before_it() {
    let text = "[global]\nioengine=libaio\niodepth=4\n[fill]\nrw=write\nstats=0\n[a]\nstonewall\nreadwrite=randrw\nbuffered=0\nnumjobs=2\n[b]\n\
                [global]\nioengine=sync\n[c]\nwait_for_previous\nwait_for=a\ninclude common.inc\n";
    let [first, second] = &load(text).unwrap()[..] else { panic!("expected two jobs") };
    assert_eq!((first.name.as_str(), first.depth, first.unit, first.durability), ("a+b", 12, "IOPS", Durability::DeviceWritten));
    assert_eq!((first.setup.len(), second.setup.len(), second.depth), (1, 0, 1));
    assert_eq!(second.measured[0].to_string(), "[c]\niodepth=4\nioengine=sync\nstonewall=1\nbs=1m\n");
}

#[test]
fn editors_and_comments_do_not_change_a_job() {
    for text in ["\u{FEFF}[a]\r\nsize=1m\r\n", "[a]\rsize=1m", "# x\n\n  [a] ; y\n\tSIZE = 1m # z\n\x1a", "[a]\nsize=2m\nsize=1m\nthread=0"]
    {
        assert_eq!(load(text).unwrap()[0].measured[0].to_string(), "[a]\nsize=1m\n", "{text:?}");
    }
}

#[test]
fn a_job_that_could_write_elsewhere_is_refused_with_its_line() {
    let lines = "filename=/x filename=a:/x filename=a/../../x filename=- directory=/x directory= opendir=.. filename_format=../$jobnum \
                 filename_format=$clientuid/x name=../x [../x] [/x] write_bw_log=/x write_iolog=../x read_iolog=x replay_redirect=x \
                 exec_prerun=true iomem=mmap:/x ioengine=exec ioengine=external:x.so ioengine=net cgroup=x include=outside.inc";
    for line in lines.split(' ') {
        let error = load(&format!("[global]\n{line}\n[a]")).unwrap_err();
        assert!(error.contains("mine.fio, line 2") && error.contains("outside the benchmark directory"), "{error}");
    }
    assert!(load("[70/30 mix]\ndirectory=.:sub\nfilename_format=$jobname.$filenum\nsize=$pagesize*8\nwrite_bw_log").is_ok());
}

#[test]
fn mistakes_are_named() {
    for (text, reason) in [
        ("", "no job section"),
        ("size=1m", "[section] first"),
        ("[a", "closing bracket"),
        ("[.]", "dot"),
        ("[GLOBAL]", "lower case"),
        ("[a]\nsize: 1m", "option=value"),
        ("[a]\nioengine=\"libaio\"", "remove the quotes"),
        ("[a]\nsize=${HOLDFAST_UNSET}", "set the environment variable HOLDFAST_UNSET"),
        ("[a]\ninclude cycle.inc", "includes itself"),
        (&format!("[a]\ndescription={}", "x".repeat(9000)), "longer than"),
    ] {
        let error = load(text).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}
