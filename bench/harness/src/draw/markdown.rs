//! `report.md`.

use super::tables::{Table, conditions, detailed, details, findings, summary, warnings};
use super::{ceiling, facts, hardware, introduction, legend, notes, subtitle, title, with_shown_names};
use crate::results::{Results, Row};

pub fn markdown(results: &Results) -> String {
    let mut blocks = vec![format!("# {}", title(results)), escape(&subtitle(&results.environment))];
    blocks.extend(warnings(results).iter().map(|line| format!("> {}", escape(line))));
    if let Some(cluster) = &results.environment.hardware {
        blocks.push(escape(&hardware::overview(cluster)));
        blocks.extend(hardware::hosts(cluster).iter().map(table));
    }
    let lead = |(title, row): (&str, &Row)| {
        format!(
            "- {title}: **{}**, {} ({})",
            escape(&ceiling::result(row)),
            escape(&ceiling::beside_disk(results, row)),
            escape(row.label())
        )
    };
    blocks.push(ceiling::leads(results).into_iter().map(lead).collect::<Vec<_>>().join("\n"));
    blocks.extend(findings(results).iter().map(|line| escape(line)));
    blocks.extend(["## Jobs".into(), introduction(results).into(), table(&summary(results, Row::label))]);
    blocks.push(notes(results).into_iter().map(|note| format!("- {}", escape(note))).collect::<Vec<_>>().join("\n"));
    let setup: Vec<String> = facts(&results.environment).iter().map(|(label, text)| format!("- **{label}**: {}", escape(text))).collect();
    blocks.extend(["<details><summary>Setup and details</summary>".into(), "## Setup".into(), setup.join("\n")]);
    blocks.extend(results.environment.hardware.as_ref().and_then(hardware::disks).iter().map(table));
    blocks.extend(legend(results).into_iter().map(String::from));
    for row in detailed(results) {
        let row = &with_shown_names(results, row);
        blocks.extend([format!("## {}", escape(row.label())), escape(&conditions(row))]);
        blocks.push(hardware::arithmetic(row).iter().map(|line| format!("- {}", escape(line))).collect::<Vec<_>>().join("\n"));
        blocks.extend(row.fio_options.iter().map(|line| format!("fio: {}", escape(line))));
        blocks.push(table(&details(row)));
    }
    blocks.retain(|block| !block.is_empty());
    blocks.join("\n\n") + "\n\n</details>\n"
}

fn table(table: &Table) -> String {
    let line = |cells: &Vec<String>| {
        let mut escaped = Vec::from_iter(cells.iter().map(|cell| escape(cell)));
        if Table::is_title(cells) {
            escaped[0] = format!("**{}**", escaped[0]);
        }
        format!("| {} |", escaped.join(" | "))
    };
    let mut lines: Vec<String> = table.lines.iter().map(line).collect();
    lines.insert(1, format!("|{}{}", "---|".repeat(table.labels), "--:|".repeat(table.lines[0].len() - table.labels)));
    lines.join("\n")
}

/// What would break a table or start markup.
fn escape(text: &str) -> String {
    let text = text.replace('<', "&lt;").replace('\n', " ");
    text.chars().flat_map(|c| "\\|[*`".contains(c).then_some('\\').into_iter().chain([c])).collect()
}
