//! The summary printed at the end of a run.

use super::tables::{Table, findings, summary, warnings};
use super::{ceiling, hardware, notes};
use crate::results::Results;

const WIDTH: usize = 100;
const GAP: &str = "  ";

/// The leading figures, the findings, one aligned line per job, then the notes.
pub fn terminal(results: &Results) -> String {
    let lead = |(title, row)| format!("{title:<18}{GAP}{:>14}{GAP}{}\n", ceiling::result(row), ceiling::beside_disk(results, row));
    let mut blocks: Vec<String> = vec![warnings(results).iter().map(|line| wrapped(line, "")).collect()];
    if let Some(cluster) = results.environment.hardware.as_ref().filter(|cluster| !hardware::overview(cluster).is_empty()) {
        blocks.push(wrapped(&hardware::overview(cluster), ""));
        blocks.extend(hardware::hosts(cluster).into_iter().flat_map(aligned));
    }
    blocks.push(ceiling::leads(results).into_iter().map(lead).collect());
    blocks.push(findings(results).iter().map(|line| wrapped(line, "")).collect());
    blocks.extend(aligned(summary(results, |row| &row.job)));
    blocks.push(notes(results).into_iter().map(|note| wrapped(&format!("note: {note}"), "      ")).collect());
    blocks.retain(|block| !block.is_empty());
    blocks.join("\n")
}

/// Columns that do not fit continue in another block, which repeats the names of the jobs.
fn aligned(Table { mut lines, labels }: Table) -> Vec<String> {
    if lines.iter().any(|line| Table::is_title(line)) {
        lines[1..].iter_mut().filter(|line| !Table::is_title(line)).for_each(|line| line[0].insert_str(0, GAP));
    }
    let width = |column: usize| lines.iter().map(|line| line[column].chars().count()).max().unwrap_or(0);
    let mut blocks = Vec::new();
    let mut columns = (1..lines[0].len()).peekable();
    while let Some(first) = columns.next() {
        let mut shown = vec![0, first];
        while let Some(next) = columns.next_if(|next| shown.iter().map(|at| width(*at) + GAP.len()).sum::<usize>() + width(*next) <= WIDTH)
        {
            shown.push(next);
        }
        let widths = Vec::from_iter(shown.iter().map(|column| width(*column)));
        let text = |line: &Vec<String>| {
            // Words to the left, figures to the right.
            let cells = shown.iter().zip(&widths).map(|(column, width)| {
                let pad = " ".repeat(width - line[*column].chars().count());
                if *column < labels { format!("{}{pad}", line[*column]) } else { format!("{pad}{}", line[*column]) }
            });
            format!("{}\n", cells.collect::<Vec<_>>().join(GAP).trim_end())
        };
        blocks.push(lines.iter().map(text).collect());
    }
    blocks
}

/// Breaks a sentence at spaces, but not before a percent sign. Later lines start with `indent`.
fn wrapped(sentence: &str, indent: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in sentence.replace(" %", "\0%").split(' ').map(|word| word.replace('\0', " ")) {
        match lines.last_mut() {
            Some(line) if line.chars().count() + word.chars().count() < WIDTH => *line += &format!(" {word}"),
            Some(_) => lines.push(format!("{indent}{word}")),
            None => lines.push(word),
        }
    }
    lines.join("\n") + "\n"
}
