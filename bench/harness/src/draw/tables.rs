//! The sentences and tables of a report, as plain text.

use super::{ceiling, hardware, loaded, median, number, optional, shown_name, with_range};
use crate::results::{Benchmark, Column, Latency, Results, Row, median_of};

pub struct Table {
    /// The header, then the rows.
    pub lines: Vec<Vec<String>>,
    /// The number of leading columns that hold words. The others hold figures.
    pub labels: usize,
}

impl Table {
    /// Leaves out the columns from `optional` on that have no figure.
    pub fn new(head: &[&str], rows: impl Iterator<Item = Vec<String>>, labels: usize, optional: usize) -> Table {
        let mut lines = vec![head.iter().map(|title| title.to_string()).collect::<Vec<_>>()];
        lines.extend(rows);
        for column in (optional..head.len()).rev() {
            if lines[1..].iter().all(|line| matches!(line[column].as_str(), "" | "–")) {
                lines.iter_mut().for_each(|line| drop(line.remove(column)));
            }
        }
        Table { lines, labels }
    }

    /// Whether a line is the title of a group of jobs.
    pub fn is_title(line: &[String]) -> bool {
        line[1..].iter().all(String::is_empty)
    }
}

/// The targets of the summary, without the single devices of a ceiling.
pub fn targets(results: &Results) -> Vec<&str> {
    let names = results.rows.iter().take(1).flat_map(|row| &row.columns).map(|column| column.name.as_str());
    names.filter(|name| results.benchmark != Benchmark::Ceiling || !name.starts_with("raw.")).collect()
}

/// The sentences that follow the leading figures.
pub fn findings(results: &Results) -> Vec<String> {
    if let Some(cluster) = &results.environment.hardware {
        return hardware::findings(results, cluster);
    }

    let first = ceiling::main_limit(results).into_iter().chain(results.environment.link.map(ceiling::link_rates)).chain(outcomes(results));
    first.chain(ceiling::recovery(results)).chain(code_limit(results)).collect()
}

/// What a reader must know before the figures.
pub fn warnings(results: &Results) -> Vec<String> {
    let lacks = results.environment.hardware.iter().map(|hardware| hardware.lacks.join(" ")).filter(|lacks| !lacks.is_empty());
    noise(results).into_iter().chain(lacks).collect()
}

/// A warning for a quick run, or if at least a third of the timed jobs were disturbed.
fn noise(results: &Results) -> Option<String> {
    let is_disturbed = |row: &&Row| {
        2 * row.flagged_rounds.len() > results.environment.rounds as usize
            || row.columns.iter().filter_map(|column| column.stats).any(|stats| stats.max > 2.0 * stats.min)
    };
    let (disturbed, jobs) = (detailed(results).filter(is_disturbed).count(), detailed(results).count());
    if disturbed > 0 && 3 * disturbed >= jobs {
        return Some(format!(
            "This run was noisy. In {disturbed} of {jobs} jobs, other processes used the CPU or the rounds varied more than twofold."
        ));
    }
    (results.environment.quick && jobs > 0).then(|| "This run was noisy. Its turns were too short, because of --quick.".into())
}

/// The share of `raw` that parity leaves for large writes. With several devices, `raw` already allows for parity.
pub fn parity_percent(results: &Results) -> Option<f64> {
    let e = &results.environment;
    let has_several_devices = results.rows.iter().any(|row| row.column("raw.1").is_some());
    if results.benchmark != Benchmark::Ceiling || e.other_device || has_several_devices {
        return None;
    }
    let (k, m) = e.code.split_once('+')?;
    let (k, m) = (k.parse::<f64>().ok()?, m.parse::<f64>().ok()?);
    (m > 0.0).then(|| 100.0 * k / (k + m))
}

fn code_limit(results: &Results) -> Option<String> {
    let (code, percent) = (&results.environment.code, parity_percent(results)?);
    Some(format!("On one disk, the parity of {code} limits large writes to {percent:.0} % of its speed."))
}

/// The worst, median and best job of each target.
fn outcomes(results: &Results) -> Vec<String> {
    if results.benchmark == Benchmark::Compare {
        let passed = results.rows.iter().filter(|row| row.regressed == Some(false)).count();
        return vec![format!("{passed} of {} cells passed.", results.rows.len())];
    }

    let targets = targets(results);
    let sentence = |name: &&str| {
        let mut jobs: Vec<(f64, &str)> =
            ceiling::counted(results).filter_map(|row| Some((row.column(name)?.percent?, row.label()))).collect();
        jobs.sort_by(|a, b| a.0.total_cmp(&b.0));
        let median = number(median_of(&jobs.iter().map(|job| job.0).collect::<Vec<_>>())?);
        let range = match jobs[..] {
            // The groups of a ceiling show which jobs those are.
            [(low, _), .., (high, _)] if results.benchmark == Benchmark::Ceiling => {
                format!(" in the median job. The jobs range from {} % to {} %", number(low), number(high))
            }
            [(low, worst), .., (high, best)] => {
                format!(" in the median job. Worst: {} % ({worst}). Best: {} % ({best})", number(low), number(high))
            }
            _ => String::new(),
        };
        Some(format!("{} reaches {median} % of the speed of {}{range}.", shown_name(results, name), shown_name(results, targets[0])))
    };

    targets.iter().filter(|name| **name != "pass").filter_map(sentence).collect()
}

/// The median of a column, with its percentage.
pub fn figure(column: &Column) -> String {
    median(&column.stats) + &column.percent.map(|percent| format!(" ({} %)", number(percent))).unwrap_or_default()
}

/// `name` gives the first cell of each line.
pub fn summary(results: &Results, name: fn(&Row) -> &str) -> Table {
    let targets = targets(results);
    let line = |row: &Row| {
        let unit = if row.under_load { format!("p50 {}", row.unit) } else { row.unit.clone() };
        let mut line = vec![name(row).to_string(), unit];
        line.extend(targets.iter().map(|name| row.column(name).map_or("–".into(), figure)));
        line.extend([optional(row.ceiling.as_ref().map(|ceiling| ceiling.value), ""), optional(hardware::share(row), " %")]);
        line.push(row.regressed.map_or("–", |regressed| if regressed { "FAIL" } else { "ok" }).into());
        line.push(ceiling::limit(row).unwrap_or_default().into());
        let cpu = row.cpu.iter().flat_map(|cpu| [cpu.mount_us, Some(cpu.nodes_us)].map(|us| optional(us, &format!("/{}", cpu.per))));
        line.extend(cpu.chain(std::iter::repeat("–".into())).take(2));
        for name in &targets {
            let counts = row.column(name).map_or([None; 2], |column| [column.commands_per_op, column.leader_reads_per_op]);
            line.extend(counts.map(|count| count.map_or("–".into(), |count| count.to_string())));
        }
        line
    };

    let counts: Vec<String> = targets.iter().flat_map(|name| [format!("{name} commands/op"), format!("{name} reads/op")]).collect();
    let names = Vec::from_iter(targets.iter().map(|name| shown_name(results, name)));
    let mut head = vec!["job", "unit"];
    head.extend(names.iter().map(String::as_str).chain(["ceiling", "share", "verdict", "limited by", "mount CPU µs", "node CPU µs"]));
    head.extend(counts.iter().map(String::as_str));

    let further_line = |row: &Row, labels: [&str; 2], pick: fn(&Column) -> Option<f64>| {
        let mut line = Vec::from(labels.map(String::from));
        line.extend(targets.iter().map(|name| optional(row.column(name).and_then(pick), "")));
        line.resize(head.len(), String::new());
        line
    };

    let mut lines = Vec::new();
    for (title, rows) in ceiling::groups(results) {
        if !title.is_empty() {
            lines.push(std::iter::once(title.to_string()).chain(vec![String::new(); head.len() - 1]).collect());
        }
        for row in rows {
            lines.push(line(row));
            if row.under_load {
                lines.push(further_line(row, ["", "p99 µs"], loaded::p99_us));
                lines.push(further_line(row, ["  the stream", "MiB/s"], |column| column.stream_mib_per_second));
            }
        }
    }

    Table::new(&head, lines.into_iter(), 2, 2 + targets.len())
}

pub fn details(row: &Row) -> Table {
    let line = |column: &Column| {
        let latency = |pick: fn(&Latency) -> f64| column.latency_us.values().map(|l| number(pick(l))).collect::<Vec<_>>().join(" / ");
        let calls = column.latency_us.keys().cloned().collect::<Vec<_>>().join(" / ");
        let means = column.latency_us.values().filter_map(|l| l.mean.map(number)).collect::<Vec<_>>().join(" / ");
        let mut line =
            vec![column.name.clone(), with_range(&column.stats), calls, means, latency(|l| l.p50), latency(|l| l.p99), latency(|l| l.p999)];
        line.extend([column.device_bytes_per_byte, column.settled_bytes_per_byte].map(|traffic| optional(traffic, "×")));
        line.extend([column.client_cpu_us_per_op, column.server_cpu_us_per_op].map(|cost| optional(cost, "")));
        line.push(optional(column.bytes_per_seek.map(|bytes| bytes / 1024.0), ""));
        line.extend([column.requests_per_round, column.stream_mib_per_second].map(|figure| optional(figure, "")));
        line
    };

    let head = [
        "target",
        &row.unit,
        "latency of",
        "mean µs",
        "p50 µs",
        "p99 µs",
        "p99.9 µs",
        "disk traffic",
        "with later background work",
        "client CPU µs/op",
        "server CPU µs/op",
        "KiB per seek",
        "requests per round",
        "stream MiB/s",
    ];
    Table::new(&head, row.columns.iter().map(line), 1, 2)
}

/// How a job ran, and what limited it.
pub fn conditions(row: &Row) -> String {
    let flagged = Vec::from_iter(row.flagged_rounds.iter().map(u32::to_string));
    let sentences = [
        (row.label() != row.job).then(|| format!("Job {}.", row.job)),
        (!row.engine.is_empty()).then(|| format!("Engine {}, {} in flight, durability {}.", row.engine, row.depth, row.durability)),
        row.buffer.as_ref().filter(|buffer| !buffer.contiguous).map(|_| "fio used its own buffer.".into()),
        row.limited_by.as_ref().map(|limit| format!("Limited by {limit}.")),
        row.percent_of_pass.map(|percent| format!("Holdfast reaches {} % of FUSE only.", number(percent))),
        row.cpu_us_per_op.map(|us| format!("An operation on the mount takes {} µs of CPU time.", number(us))),
        row.busiest_thread.as_ref().map(|thread| {
            format!("Holdfast's busiest thread ({}) would fill a core at {} {}.", thread.name, number(thread.allows), row.unit)
        }),
        Some(format!("Load average {:.1}, CPU pressure {}.", row.load, optional(row.cpu_pressure, " %"))),
        (!flagged.is_empty()).then(|| format!("Rounds in which other processes used the CPU: {}.", flagged.join(", "))),
    ];
    sentences.into_iter().flatten().collect::<Vec<_>>().join(" ")
}

/// The rows that have more to show than their line in the summary.
pub fn detailed(results: &Results) -> impl Iterator<Item = &Row> {
    results.rows.iter().filter(|row| row.unit != crate::results::PER_OPERATION)
}
