//! The command line of the random search and of the petabyte model.

use holdfast_bench_sim::petabyte::Model;
use holdfast_bench_sim::search::{self, Campaign, Plan, joining};
use holdfast_bench_sim::{Bug, Failure};
use holdfast_objstore_proto::OsdId;
use std::process::ExitCode;
use std::time::Duration;

const HELP: &str = "\
Searches for faults in simulated clusters.

usage: holdfast-bench-sim [--episodes] [--from N] [--seeds COUNT] [--for SECONDS] [--failures COUNT] [--threads COUNT] [--bug NAME]
       holdfast-bench-sim ([--episodes] --seed N | --plan FILE) [--trace | --print | --shrink [--for SECONDS]] [--bug NAME]
       holdfast-bench-sim --petabyte PART SIZE

  --episodes        a seed yields many short episodes with pauses, instead of one long plan
  --from N          the first of many seeds (default: a fresh one, which is printed)
  --seeds COUNT     how many (default 500, or no end with --for)
  --for SECONDS     starts no further run after this time
  --failures COUNT  stops after so many failures
  --threads COUNT   runs at once (default: one for each core)
  --seed N          runs the plan of one seed
  --plan FILE       runs a saved plan
  --trace           prints every line of the trace
  --print           prints the plan and does not run it
  --shrink          drops steps while the same property fails, and prints the shortest plan
  --bug NAME        plants a bug, such as ack-before-flush
  --petabyte        runs one part of the model of 1 PiB, and prints JSON: `startup` of SIZE disks, or
                    `scrub`, `rebuild` or `rebuild-beside-slow-disk` with a sample of SIZE stripes;
                    `small-scrub` and `small-rebuild` use eight disks at 4+2
";

/// The default limit of `--shrink`.
const SHRINK_TIME: Duration = Duration::from_secs(300);

#[derive(Default)]
struct Options {
    seed: Option<u64>,
    plan: Option<Plan>,
    is_traced: bool,
    prints: bool,
    shrinks: bool,
    campaign: Campaign,
}

fn parse() -> Result<Options, String> {
    let (mut o, mut args, mut seeds) = (Options::default(), std::env::args().skip(1), None);
    while let Some(arg) = args.next() {
        let mut text = || args.next().ok_or(format!("{arg} needs a value"));
        let mut number = || text().and_then(|text| text.parse::<u64>().map_err(|_| format!("{arg} {text}: not a number")));
        match arg.as_str() {
            "--seed" => o.seed = Some(number()?),
            "--from" => o.campaign.first = number()?,
            "--seeds" => seeds = Some(number()?),
            "--for" => o.campaign.time = Some(Duration::from_secs(number()?)),
            "--failures" => o.campaign.failures_max = number()? as usize,
            "--threads" => o.campaign.threads = number()?.max(1) as usize,
            "--episodes" => o.campaign.has_episodes = true,
            "--trace" => o.is_traced = true,
            "--print" => o.prints = true,
            "--shrink" => o.shrinks = true,
            "--plan" => {
                let file = text()?;
                let read = std::fs::read_to_string(&file).map_err(|e| e.to_string()).and_then(|text| text.parse());
                o.plan = Some(read.map_err(|why| format!("{file}: {why}"))?);
            }
            "--bug" => {
                let (name, known) = (text()?, Bug::ALL.map(|bug| bug.0).join(", "));
                o.campaign.bug = Some(Bug::ALL.iter().find(|bug| bug.0 == name).ok_or(format!("--bug is one of {known}"))?.1);
            }
            _ => return Err(format!("{arg} is not known\n\n{HELP}")),
        }
    }
    o.campaign.seeds = seeds.unwrap_or(if o.campaign.time.is_some() { u64::MAX } else { 500 });
    o.plan = o.plan.or(o.seed.map(|seed| o.campaign.plan(seed)));
    if o.plan.is_none() && (o.is_traced || o.prints || o.shrinks) {
        return Err("--trace, --print and --shrink need --seed or --plan".into());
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

fn one(plan: &Plan, o: &Options) -> ExitCode {
    if o.prints {
        print!("{plan}");
        return ExitCode::SUCCESS;
    }
    let show = |lines: &[String]| lines.iter().for_each(|line| println!("{line}"));
    match search::run(plan, o.campaign.bug, o.is_traced) {
        Ok(_) if o.shrinks => {
            eprintln!("all properties hold, so there is nothing to shrink");
            ExitCode::from(2)
        }
        Ok(report) => {
            show(&report.lines);
            println!("all properties hold; {} virtual seconds, digest {:016x}", report.seconds, report.digest);
            ExitCode::SUCCESS
        }
        Err(failure) if o.shrinks => {
            let (plan, Failure { promise, why, digest, .. }) =
                search::shrink(plan, failure, o.campaign.bug, o.campaign.time.unwrap_or(SHRINK_TIME));
            print!("{plan}");
            eprintln!("{} steps break {promise}: {why}\ndigest {digest:016x}", plan.steps.len());
            ExitCode::FAILURE
        }
        Err(failure) => {
            show(&failure.trace);
            eprintln!("{failure}\ndigest {:016x}", failure.digest);
            ExitCode::FAILURE
        }
    }
}

fn many(campaign: &Campaign) -> ExitCode {
    println!("seeds from {}", campaign.first);
    let outcome = campaign.run(&|failure| eprintln!("{failure}"));
    println!("{}\n{outcome}", joining::table(&outcome.coverage));
    if outcome.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn main() -> ExitCode {
    if std::env::args().nth(1).as_deref() == Some("--petabyte") {
        return petabyte(&Vec::from_iter(std::env::args().skip(2)));
    }
    if std::env::args().any(|a| a == "--help" || a == "-h") {
        print!("{HELP}");
        return ExitCode::SUCCESS;
    }
    if !cfg!(debug_assertions) {
        eprintln!("this build sees no commands and no failpoints; use a profile with debug assertions, such as `--profile ci`");
        return ExitCode::from(2);
    }
    match parse() {
        Ok(o) => o.plan.as_ref().map_or_else(|| many(&o.campaign), |plan| search::on_deep_stack(|| one(plan, &o))),
        Err(why) => {
            eprintln!("{why}");
            ExitCode::from(2)
        }
    }
}
