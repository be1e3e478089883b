//! The random search through the real kernel: threads share a few files and check what they read against what has returned.
//!
//! Every plan passes on a local filesystem. `tests/e2e/support/workloads/kernel_search.py` supplies the mounts, and
//! docs/design/kernel.md has the rules.

mod plan;
mod run;
mod s3;
mod sys;
mod workloads;

use plan::Plan;
use run::Run;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

const USAGE: &str =
    "usage: races [--seed N] [--millis N] [--idle-millis N] [--plan 'WORKLOAD WORD...'] [--without 'WORD...'] [--s3 ADDRESS/PREFIX] DIR...
The DIRs are one empty directory, seen through one or more mounts. With --s3, anonymous requests reach it below PREFIX.
With --idle-millis, all threads pause for that long in the middle of the run.";

#[derive(Default)]
struct Arguments {
    seed: u64,
    millis: u64,
    idle_millis: u64,
    plan: Option<String>,
    without: String,
    s3: Option<s3::Directory>,
    dirs: Vec<PathBuf>,
}

fn parse(mut words: impl Iterator<Item = String>) -> Option<Arguments> {
    let mut arguments = Arguments { millis: 1000, ..Arguments::default() };
    while let Some(word) = words.next() {
        match word.as_str() {
            "--seed" => arguments.seed = words.next()?.parse().ok()?,
            "--millis" => arguments.millis = words.next()?.parse().ok()?,
            "--idle-millis" => arguments.idle_millis = words.next()?.parse().ok()?,
            "--plan" => arguments.plan = Some(words.next()?),
            "--without" => arguments.without = words.next()?,
            "--s3" => arguments.s3 = Some(s3::Directory::at(&words.next()?)?),
            _ if word.starts_with('-') => return None,
            _ => arguments.dirs.push(word.into()),
        }
    }
    if arguments.dirs.is_empty() { None } else { Some(arguments) }
}

fn main() -> ExitCode {
    let Some(arguments) = parse(std::env::args().skip(1)) else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    let mut without = Vec::from_iter(arguments.without.split_whitespace());
    if arguments.s3.is_none() {
        without.extend(["r-s3", "w-s3"]);
    }
    let plan = match arguments.plan.as_deref().map(Plan::parse) {
        None => Plan::draw(arguments.seed, &without),
        Some(Ok(plan)) => plan,
        Some(Err(unknown)) => {
            eprintln!("the plan has the unknown word '{unknown}'");
            return ExitCode::from(2);
        }
    };
    println!("plan: {plan}");
    let run = Run::new(plan, arguments.seed, arguments.dirs, arguments.s3, Duration::from_millis(arguments.millis));
    let run = run.with_pause(Duration::from_millis(arguments.idle_millis));
    if run.execute() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
