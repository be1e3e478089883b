//! The joining rule: a long search reaches every feature, pair of features, command, worker and mark.
//!
//! `exceptions.txt` lists what it need not reach, each with a reason.

use super::commands;
use super::feature::Feature;
use crate::coverage::{Coverage, Kind};
use std::collections::BTreeSet;

/// `bench/tidy` keeps this table equal to the failpoints in the code.
const FAILPOINTS: &str = include_str!("../../../../objstore/base/failpoints.md");
const EXCEPTIONS: &str = include_str!("exceptions.txt");

/// Workers and events are known from the runs that have listed them.
fn required(kind: Kind, coverage: &Coverage) -> BTreeSet<String> {
    let pairs = Feature::ALL.iter().flat_map(|a| Feature::ALL.iter().filter(move |b| a < b).map(|b| a.with(*b)));
    match kind {
        Kind::Feature => Feature::ALL.iter().map(|feature| feature.name()).collect(),
        Kind::Pair => pairs.collect(),
        Kind::Command => commands::all().map(String::from).collect(),
        Kind::Mark => FAILPOINTS.lines().filter_map(|row| row.strip_prefix("| `")?.split('`').next()).map(String::from).collect(),
        Kind::Worker | Kind::Event => coverage.of(kind).map(|(what, _)| what.into()).collect(),
    }
}

/// Each line has a kind, one or more names, a colon and the reason.
fn excepted(kind: Kind) -> BTreeSet<&'static str> {
    let lists = EXCEPTIONS.lines().filter_map(|line| line.split_once(": ")?.0.strip_prefix(&kind.name())?.strip_prefix(' '));
    lists.flat_map(|names| names.split(", ")).collect()
}

fn unreached(kind: Kind, coverage: &Coverage) -> Vec<String> {
    let excepted = excepted(kind);
    required(kind, coverage).into_iter().filter(|what| coverage.count(kind, what) == 0 && !excepted.contains(&**what)).collect()
}

/// Everything that never occurred and has no exception, as "KIND NAME".
pub fn lacking(coverage: &Coverage) -> Vec<String> {
    let of = |kind: Kind| unreached(kind, coverage).into_iter().map(move |what| format!("{} {what}", kind.name()));
    Kind::ALL.into_iter().flat_map(of).collect()
}

/// The exceptions for features, pairs, commands and marks that do not exist.
pub fn stale_exceptions() -> Vec<&'static str> {
    let of = |kind| excepted(kind).into_iter().filter(move |what| !required(kind, &Coverage::default()).contains(*what));
    [Kind::Feature, Kind::Pair, Kind::Command, Kind::Mark].into_iter().flat_map(of).collect()
}

/// The number of runs that reached each thing, and the totals of each kind.
pub fn table(coverage: &Coverage) -> String {
    let mut lines = Vec::new();
    for kind in [Kind::Feature, Kind::Worker, Kind::Event, Kind::Mark] {
        lines.extend(coverage.of(kind).map(|(what, runs)| format!("{runs:>7}  {} {what}", kind.name())));
    }
    lines.push("\nplans in which two features took effect in one bucket".into());
    for (row, feature) in Feature::ALL.iter().enumerate().skip(1) {
        let counts = Feature::ALL[..row].iter().map(|other| format!("{:>4}", coverage.count(Kind::Pair, &feature.with(*other))));
        lines.push(format!("{:>2} {:<12}{}", row + 1, feature.name(), String::from_iter(counts)));
    }
    let columns = String::from_iter((1..Feature::ALL.len()).map(|column| format!("{column:>4}")));
    lines.push(format!("{:>2} {:<12}{columns}", 1, Feature::ALL[0].name()));
    lines.push(format!("\n{:<8} {:>7} {:>8} {:>6}  missing", "kind", "reached", "excepted", "of"));
    for kind in Kind::ALL {
        let (all, missing) = (required(kind, coverage), unreached(kind, coverage));
        let reached = all.iter().filter(|what| coverage.count(kind, what) > 0).count();
        let excepted = all.len() - reached - missing.len();
        lines.push(format!("{:<8} {reached:>7} {excepted:>8} {:>6}  {}", kind.name(), all.len(), missing.join(", ")));
    }
    lines.join("\n")
}
