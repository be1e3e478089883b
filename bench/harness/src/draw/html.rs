//! `report.html`: one file, charts as inline SVG, readable in light and dark.

use super::tables::{Table, conditions, detailed, details, headlines, summary};
use super::{charts, facts, introduction, legend, title, with_shown_names};
use crate::results::{Benchmark, Results, Row};

const STYLE: &str = include_str!("report.css");

pub fn html(results: &Results) -> String {
    let mut out = String::from("<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n");
    out += "<meta name=\"viewport\" content=\"width=device-width,initial-scale=1\">\n";
    out += &format!("<title>{0}</title>\n<style>\n{STYLE}</style>\n<h1>{0}</h1>\n", title(results));
    out += &element("p", introduction(results));
    out += "<h2>Summary</h2>\n";
    out.extend(headlines(results).iter().map(|line| format!("<p class=\"headline\">{}</p>\n", escape(line))));
    let overview = charts::overview(results);
    out += &overview;
    if overview.is_empty() || results.benchmark != Benchmark::Ceiling {
        out += &table(&summary(results, Row::label));
    }
    out += "<ul>\n";
    out.extend(results.environment.notes.iter().map(|note| element("li", note)));
    out += "</ul>\n<h2>Setup</h2>\n<dl>\n";
    out.extend(facts(&results.environment).iter().flat_map(|(label, text)| [element("dt", label), element("dd", text)]));
    out += "</dl>\n";
    out.extend(legend().map(|line| element("p", line)));
    for row in detailed(results) {
        let row = &with_shown_names(results, row);
        out.extend([element("h2", row.label()), element("p", &conditions(row))]);
        out.extend(row.fio_options.iter().map(|line| format!("<p>fio: <code>{}</code></p>\n", escape(line))));
        out += &format!("<div class=\"charts\">\n{}{}</div>\n{}", charts::bars(row), charts::timeline(row), table(&details(row)));
    }
    out + "</html>\n"
}

fn element(tag: &str, text: &str) -> String {
    format!("<{tag}>{}</{tag}>\n", escape(text))
}

fn table(table: &Table) -> String {
    let mut out = String::from("<div class=\"scroll\"><table>\n");
    for (index, line) in table.lines.iter().enumerate() {
        let tag = if index == 0 { "th" } else { "td" };
        out += "<tr>";
        for (column, cell) in line.iter().enumerate() {
            out += &format!("<{tag}{}>{}</{tag}>", if column < table.labels { " class=\"label\"" } else { "" }, escape(cell));
        }
        out += "</tr>\n";
    }
    out + "</table></div>\n"
}

pub fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}
