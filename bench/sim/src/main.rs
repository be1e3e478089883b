//! Runs seeds from the command line: one with its trace, or many for as long as asked.

use holdfast_bench_sim::coverage::Coverage;
use holdfast_bench_sim::petabyte::Model;
use holdfast_bench_sim::{Bug, Failure, Plan, Report, multinode, run};
use holdfast_objstore_proto::OsdId;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

const HELP: &str = "\
Simulates the whole cluster by seed and checks every promise.

usage: holdfast-bench-sim [--multinode] [--seed N] [--trace] | [--from N] [--seeds COUNT] [--for SECONDS] [--bug NAME]
       holdfast-bench-sim --petabyte PART SIZE

  --multinode     several hosts on a faulty network, instead of one process
  --seed N        one seed; prints what it did
  --trace         with --seed: prints every line of the trace too
  --from N        the first of many seeds (default 0)
  --seeds COUNT   how many (default 500, or no end with --for)
  --for SECONDS   goes on until this much time has passed
  --bug NAME      plants a bug (ack-before-flush, …): a check of the checkers
  --petabyte      runs one part of the model of 1 PiB, and prints JSON: `startup` of SIZE disks, or
                  `scrub`, `rebuild` or `rebuild-beside-slow-disk` with a sample of SIZE stripes;
                  `small-scrub` and `small-rebuild` use eight disks at 4+2

example: cargo run -p holdfast-bench-sim -- --seed 123 --trace
";

#[derive(Default)]
struct Options {
    seed: Option<u64>,
    trace: bool,
    from: u64,
    seeds: Option<u64>,
    time: Option<Duration>,
    bug: Option<Bug>,
    multinode: bool,
    multinode_bug: Option<multinode::Bug>,
}

impl Options {
    fn run(&self, seed: u64, keep: bool) -> Result<Report, Failure> {
        if self.multinode { multinode::run(seed, self.multinode_bug, keep) } else { run(&Plan::draw(seed), self.bug, keep) }
    }
}

fn find_bug<B: Copy>(all: &[(&str, B)], name: &str) -> Result<B, String> {
    let known = || all.iter().map(|b| b.0).collect::<Vec<_>>().join(", ");
    all.iter().find(|b| b.0 == name).map(|b| b.1).ok_or_else(|| format!("--bug is one of {}", known()))
}

fn parse() -> Result<Options, String> {
    let mut o = Options::default();
    let mut args = std::env::args().skip(1);
    let mut bug = None;
    while let Some(arg) = args.next() {
        let mut number = || -> Result<u64, String> {
            let text = args.next().ok_or(format!("{arg} needs a number"))?;
            text.parse().map_err(|_| format!("{arg} {text}: not a number"))
        };
        match arg.as_str() {
            "--seed" => o.seed = Some(number()?),
            "--from" => o.from = number()?,
            "--seeds" => o.seeds = Some(number()?),
            "--for" => o.time = Some(Duration::from_secs(number()?)),
            "--trace" => o.trace = true,
            "--multinode" => o.multinode = true,
            "--bug" => bug = Some(args.next().unwrap_or_default()),
            _ => return Err(format!("{arg} is not known\n\n{HELP}")),
        }
    }
    match bug {
        Some(name) if o.multinode => o.multinode_bug = Some(find_bug(&multinode::Bug::ALL, &name)?),
        Some(name) => o.bug = Some(find_bug(&Bug::ALL, &name)?),
        None => {}
    }
    Ok(o)
}

fn petabyte(args: &[String]) -> ExitCode {
    let model = Model::PETABYTE;
    let figures = match (args.first().map(String::as_str), args.get(1).and_then(|size| size.parse::<u64>().ok()), args.len()) {
        (Some("startup"), Some(disks @ 1..=96), 2) => model.startup(disks as u16),
        (Some("scrub"), Some(sample @ 1..), 2) => model.scrub(sample),
        (Some("rebuild"), Some(sample @ 1..), 2) => model.rebuild(sample, None),
        (Some("rebuild-beside-slow-disk"), Some(sample @ 1..), 2) => model.rebuild(sample, Some(OsdId(40))),
        (Some("small-scrub"), Some(stripes @ 1..), 2) => Model { stripes, ..Model::SMALL_CLUSTER }.scrub(stripes),
        (Some("small-rebuild"), Some(stripes @ 1..), 2) => Model { stripes, ..Model::SMALL_CLUSTER }.rebuild(stripes, None),
        _ => Err(anyhow::anyhow!("--petabyte needs a part and its size\n\n{HELP}")),
    };
    match figures {
        Ok(figures) => {
            println!("{{{}}}", Vec::from_iter(figures.iter().map(|(name, value)| format!("\"{name}\": {value:.2}"))).join(", "));
            ExitCode::SUCCESS
        }
        Err(e) => {
            eprintln!("{e:#}");
            ExitCode::FAILURE
        }
    }
}

fn one(seed: u64, o: &Options) -> ExitCode {
    let (result, trace) = (o.run(seed, true), o.trace);
    let show = |lines: &[String]| lines.iter().for_each(|l| println!("{l}"));
    match result {
        Ok(report) => {
            if trace {
                show(&report.lines);
            }
            println!("{}", report.coverage.table());
            println!("{:?}", Report { lines: Vec::new(), coverage: Coverage::default(), ..report });
            ExitCode::SUCCESS
        }
        Err(failure) => {
            if trace {
                show(&failure.trace);
            }
            eprintln!("{failure}");
            ExitCode::FAILURE
        }
    }
}

fn many(o: &Options) -> ExitCode {
    let begun = Instant::now();
    let (next, failed) = (AtomicU64::new(o.from), AtomicBool::new(false));
    let end = match (o.seeds, o.time) {
        (Some(n), _) => o.from + n,
        (None, Some(_)) => u64::MAX,
        (None, None) => o.from + 500,
    };
    let coverage = Mutex::new(Coverage::default());
    let report = |f: Failure| {
        failed.store(true, Ordering::Relaxed);
        eprintln!("{f}\n");
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while o.time.is_none_or(|t| begun.elapsed() < t) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= end {
                        return;
                    }
                    match o.run(seed, false) {
                        Ok(r) => coverage.lock().expect("nobody panics with it").join(&r.coverage),
                        Err(f) => report(f),
                    }
                }
            });
        }
    });
    println!("{}", coverage.into_inner().expect("nobody panicked").table());
    println!("{} seeds in {:.1} s", next.load(Ordering::Relaxed).min(end) - o.from, begun.elapsed().as_secs_f64());
    if failed.load(Ordering::Relaxed) { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

fn main() -> ExitCode {
    if std::env::args().nth(1).as_deref() == Some("--petabyte") {
        return petabyte(&Vec::from_iter(std::env::args().skip(2)));
    }
    if std::env::args().any(|a| a == "--help" || a == "-h") {
        print!("{HELP}");
        return ExitCode::SUCCESS;
    }
    match parse() {
        Ok(o) => match o.seed {
            Some(seed) => one(seed, &o),
            None => many(&o),
        },
        Err(why) => {
            eprintln!("{why}");
            ExitCode::from(2)
        }
    }
}
