//! Reports, drawn from `results.json` and nothing else.
//!
//! What always holds: the same results give the same bytes; no report loads anything from elsewhere.
//! What it leaves out: measuring.

mod ceiling;
mod charts;
mod hardware;
mod html;
mod loaded;
mod markdown;
mod tables;
mod terminal;

pub use loaded::time;
pub use terminal::terminal;

use crate::results::{Benchmark, Column, Environment, Results, Row, Stats};
use anyhow::Context;
use std::path::Path;

/// Both reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rendered {
    pub markdown: String,
    pub html: String,
}

/// Draws both reports from the text of a `results.json`.
pub fn render(results_json: &str) -> anyhow::Result<Rendered> {
    let mut results: Results = serde_json::from_str(results_json).context("not a results.json of this program")?;
    // Version 0.1.0 wrote no columns.
    for row in results.rows.iter_mut().filter(|row| row.columns.is_empty()) {
        let targets = [("raw", row.raw, None), ("pass", row.pass, None), ("mount", row.mount, row.percent)];
        row.columns = targets.map(|(name, stats, percent)| Column { name: name.into(), stats, percent, ..Column::default() }).into();
    }
    Ok(Rendered { markdown: markdown::markdown(&results), html: html::html(&results) })
}

/// Reads `results` and writes `report.md` and `report.html` beside it.
pub fn render_beside(results: &Path) -> anyhow::Result<()> {
    let json = std::fs::read_to_string(results).with_context(|| format!("cannot read {}", results.display()))?;
    let rendered = render(&json).with_context(|| format!("cannot draw {}", results.display()))?;
    let dir = results.parent().unwrap_or(Path::new("."));
    for (name, text) in [("report.md", rendered.markdown), ("report.html", rendered.html)] {
        let path = dir.join(name);
        std::fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

/// Writes `results.json` into `out`, then the reports from it.
pub fn write(results: &Results, out: &Path) -> anyhow::Result<()> {
    let path = out.join("results.json");
    let json = serde_json::to_string_pretty(results)? + "\n";
    std::fs::write(&path, json).with_context(|| format!("cannot write {}", path.display()))?;
    render_beside(&path)
}

/// What the environment says, label and text, in the order it is shown.
fn facts(e: &Environment) -> Vec<(&'static str, String)> {
    let list = |parts: &[&str]| parts.iter().copied().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(", ");
    let options: Vec<String> =
        e.settings.iter().map(|(flag, value)| format!("{flag}: {}", if value == "0ns" { "0" } else { value })).collect();
    let mut facts = vec![
        ("Command", e.command.clone()),
        ("Code", e.code.clone()),
        ("FUSE binding", e.binding.clone()),
        ("File", if e.file_bytes > 0 { size(e.file_bytes) } else { String::new() }),
        ("Rounds", e.rounds.to_string()),
        ("Options", if options.is_empty() { format!("runtime: {}s", e.round_seconds) } else { options.join("; ") }),
        ("Drive", if e.drives.is_empty() { e.drive.clone() } else { String::new() }),
    ];
    facts.extend(
        e.drives.iter().map(|drive| ("Drive", format!("{}; flush latency {}", drive.description, optional(drive.flush_us, " µs")))),
    );
    facts.extend([
        ("Filesystem", e.filesystem.clone()),
        ("Machine", format!("{}, {} cores, {}", e.cpu, e.cores, size(e.memory_bytes))),
        ("Memory budget", e.budget_bytes.map(size).unwrap_or_default()),
        ("Kernel", e.kernel.clone()),
        ("Placement", e.placement.clone()),
        ("Version", list(&[&e.version, &e.fio])),
        ("Commit", e.commit.clone()),
        ("Date", e.date.clone()),
    ]);
    facts.retain(|(_, text)| !text.is_empty());
    facts
}

fn title(results: &Results) -> &'static str {
    match results.benchmark {
        Benchmark::Ceiling if hardware::has_ceilings(results) => "Holdfast beside what its hardware allows",
        Benchmark::Ceiling if results.environment.hardware.is_some() => "Holdfast on a running cluster",
        Benchmark::Ceiling => "Holdfast beside the disk's own speed",
        Benchmark::S3 => "S3 benchmark",
        Benchmark::Meta => "Metadata benchmark",
        Benchmark::Compare => "Comparison of two builds",
        Benchmark::Sharing => "Mounts that write together",
    }
}

/// What a report calls a column of `results.json`.
fn shown_name(results: &Results, name: &str) -> String {
    match name {
        _ if results.benchmark != Benchmark::Ceiling => name.into(),
        "raw" => "Disk".into(),
        "pass" => "FUSE only".into(),
        "mount" => "Holdfast".into(),
        _ => name.strip_prefix("raw.").map_or(name.into(), |number| format!("Disk {number}")),
    }
}

/// The machine and the date on one line.
fn subtitle(e: &Environment) -> String {
    let code = if e.code.is_empty() { String::new() } else { format!("code {}", e.code) };
    let parts = [format!("{}, {} cores", e.cpu, e.cores), e.filesystem.clone(), code, e.date.chars().take(10).collect()];
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" · ")
}

/// The notes, without those that repeat the limit of each job.
fn notes(results: &Results) -> Vec<&str> {
    let has_limits = results.rows.iter().any(|row| row.limited_by.is_some());
    results.environment.notes.iter().map(String::as_str).filter(|note| !(has_limits && note.starts_with("Limited by "))).collect()
}

fn with_shown_names(results: &Results, row: &Row) -> Row {
    let columns = row.columns.iter().map(|column| Column { name: shown_name(results, &column.name), ..column.clone() });
    Row { columns: columns.collect(), ..row.clone() }
}

/// Explains the names of the targets, before a report uses them.
fn introduction(results: &Results) -> &'static str {
    match results.benchmark {
        Benchmark::Ceiling if hardware::has_ceilings(results) => hardware::INTRODUCTION,
        Benchmark::Ceiling if results.environment.hardware.is_some() => "The jobs ran on a mount of the cluster.",
        Benchmark::Ceiling => "Disk is the same storage without Holdfast. FUSE only is a passthrough to it, which shows the cost of FUSE.",
        Benchmark::S3 => {
            "Each target is an endpoint. Except in get-4m-cold, GETs repeat over a set of objects, so a cache may answer them."
        }
        Benchmark::Meta => "dir is the given directory. pass is a FUSE passthrough to it. mount is a temporary Holdfast cluster in it.",
        Benchmark::Compare => {
            "base and head are the two binaries. A work counter shows its lowest round, because background work only adds."
        }
        Benchmark::Sharing => "Each target is a filesystem with several mounts. Another mount verified what each writer wrote.",
    }
}

fn legend(results: &Results) -> Vec<&'static str> {
    let mut lines = match results.environment.hardware {
        Some(_) => vec!["Figures are medians of the rounds, with the lowest and highest round."],
        None => vec![
            "Figures are medians of the rounds, with the lowest and highest round. A percentage is speed relative to the first target.",
            "Disk traffic is the bytes that the disks read and wrote, divided by the bytes of the job.",
        ],
    };
    lines.push(
        "With device-written durability, a write counts when the devices have it. With fdatasync, it counts when they have flushed it. \
         CPU pressure is the share of time in which some task waited for a CPU.",
    );
    lines
}

fn size(bytes: u64) -> String {
    match bytes {
        b if b >= 1 << 30 => format!("{} GiB", number(b as f64 / (1u64 << 30) as f64)),
        b => format!("{} MiB", number(b as f64 / (1u64 << 20) as f64)),
    }
}

/// Three significant digits or whole numbers, thousands set apart: `0.52`, `41.3`, `12 345`.
pub fn number(x: f64) -> String {
    if x < 10.0 {
        let text = format!("{x:.2}");
        return text.trim_end_matches('0').trim_end_matches('.').to_string();
    }
    if x < 100.0 {
        let text = format!("{x:.1}");
        return text.trim_end_matches('0').trim_end_matches('.').to_string();
    }
    let digits = format!("{x:.0}");
    let first = digits.len() % 3;
    let groups = std::iter::once(&digits[..first]).chain((first..digits.len()).step_by(3).map(|i| &digits[i..i + 3]));
    groups.filter(|g| !g.is_empty()).collect::<Vec<_>>().join("\u{202f}")
}

fn median(stats: &Option<Stats>) -> String {
    stats.map_or("–".into(), |s| number(s.median))
}

fn with_range(stats: &Option<Stats>) -> String {
    stats.map_or("–".into(), |s| format!("{} ({} – {})", number(s.median), number(s.min), number(s.max)))
}

fn optional(x: Option<f64>, unit: &str) -> String {
    x.map_or("–".into(), |x| format!("{}{unit}", number(x)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_read_well() {
        let read = [0.5, 9.0, 41.25, 99.96, 456.4, 12345.0, 1234567.0].map(number);
        assert_eq!(read, ["0.5", "9", "41.2", "100", "456", "12\u{202f}345", "1\u{202f}234\u{202f}567"]);
        assert_eq!((size(256 << 20), size(4 << 30)), ("256 MiB".into(), "4 GiB".into()));
    }
}
