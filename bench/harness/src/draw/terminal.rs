//! The summary printed at the end of a run.

use super::tables::{Table, headlines, summary};
use crate::results::Results;

/// The headlines, one aligned line per job, then the notes.
pub fn terminal(results: &Results) -> String {
    let Table { lines, labels } = summary(results, |row| &row.job);
    let width = |column: usize| lines.iter().map(|line| line[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..lines[0].len()).map(width).collect();
    let mut text: String = headlines(results).into_iter().map(|line| line + "\n").collect();
    for line in &lines {
        for (column, (cell, width)) in line.iter().zip(&widths).enumerate() {
            // Words to the left, figures to the right.
            let pad = " ".repeat(width - cell.chars().count());
            text += &if column < labels { format!("{cell}{pad}  ") } else { format!("{pad}{cell}  ") };
        }
        text.truncate(text.trim_end().len());
        text.push('\n');
    }
    results.environment.notes.iter().for_each(|note| text += &format!("note: {note}\n"));
    text
}
