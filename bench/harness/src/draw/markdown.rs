//! `report.md`.

use super::tables::{Table, conditions, detailed, details, headlines, summary};
use super::{facts, introduction, legend, title, with_shown_names};
use crate::results::{Results, Row};

pub fn markdown(results: &Results) -> String {
    let mut blocks = vec![format!("# {}", title(results)), introduction(results).into(), "## Summary".into()];
    blocks.extend(headlines(results).iter().map(|line| escape(line)));
    blocks.push(table(&summary(results, Row::label)));
    blocks.extend(results.environment.notes.iter().map(|note| format!("- {}", escape(note))));
    let setup: Vec<String> = facts(&results.environment).iter().map(|(label, text)| format!("- **{label}**: {}", escape(text))).collect();
    blocks.extend(["## Setup".into(), setup.join("\n")]);
    blocks.extend(legend().map(String::from));
    for row in detailed(results) {
        let row = &with_shown_names(results, row);
        blocks.extend([format!("## {}", escape(row.label())), escape(&conditions(row))]);
        blocks.extend(row.fio_options.iter().map(|line| format!("fio: {}", escape(line))));
        blocks.push(table(&details(row)));
    }
    blocks.join("\n\n") + "\n"
}

fn table(table: &Table) -> String {
    let line = |cells: &Vec<String>| format!("| {} |", cells.iter().map(|cell| escape(cell)).collect::<Vec<_>>().join(" | "));
    let mut lines: Vec<String> = table.lines.iter().map(line).collect();
    lines.insert(1, format!("|{}{}", "---|".repeat(table.labels), "--:|".repeat(table.lines[0].len() - table.labels)));
    lines.join("\n")
}

/// What would break a table or start markup.
fn escape(text: &str) -> String {
    let text = text.replace('<', "&lt;").replace('\n', " ");
    text.chars().flat_map(|c| "\\|[*`".contains(c).then_some('\\').into_iter().chain([c])).collect()
}
