//! `report.html`: one file, charts as inline SVG, readable in light and dark.

use super::tables::{Table, conditions, detailed, details, figure, findings, parity_percent, summary, targets, warnings};
use super::{ceiling, charts, facts, hardware, introduction, legend, loaded, notes, number, subtitle, title, with_shown_names};
use crate::hardware::Hardware;
use crate::results::{Benchmark, Results, Row};

const STYLE: &str = include_str!("report.css");
const MARKS: &str = "A full bar is the speed of Disk, or more. A solid mark shows FUSE only, and a dotted one the parity limit. \
                     Limits are inferred from the rates and the use of the CPU. Select a job for its details.";
const CEILING_MARKS: &str = "A full bar is the ceiling, or more. Limits are inferred. Select a job for its arithmetic.";

pub fn html(results: &Results) -> String {
    let mut out = String::from("<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n");
    out += "<meta name=\"viewport\" content=\"width=device-width,initial-scale=1\">\n";
    out += &format!("<title>{0}</title>\n<style>\n{STYLE}</style>\n<h1>{0}</h1>\n", title(results));
    out += &element("p", &subtitle(&results.environment));
    out.extend(warnings(results).iter().map(|line| format!("<p class=\"warning\">{}</p>\n", escape(line))));
    out.extend(results.environment.hardware.as_ref().map(cluster));
    out += &leads(results);
    out.extend(findings(results).iter().map(|line| format!("<p class=\"finding\">{}</p>\n", escape(line))));
    out += "<h2>Jobs</h2>\n";
    let has_ceilings = hardware::has_ceilings(results);
    if results.benchmark == Benchmark::Ceiling && (has_ceilings || results.environment.hardware.is_none()) {
        let (marks, reference) = if has_ceilings { (CEILING_MARKS, "Ceiling") } else { (MARKS, "Disk") };
        out += &element("p", &format!("{} {marks}", introduction(results)));
        for (title, rows) in ceiling::groups(results) {
            out += &element("h3", title);
            out += &format!(
                "<div class=\"job head\"><span></span><span></span><span>Share</span><span>Holdfast</span><span>{reference}</span>\
                 <span>Limited by</span></div>\n"
            );
            out.extend(rows.into_iter().map(|row| folded(" class=\"job\"", &job_line(results, row), &job_details(results, row))));
        }
    } else {
        out.extend([element("p", introduction(results)), table(&summary(results, Row::label)), element("h2", "Details")]);
        out.extend(detailed(results).map(|row| folded("", &escape(row.label()), &job_details(results, row))));
    }
    let notes: String = notes(results).into_iter().map(|note| element("li", note)).collect();
    if !notes.is_empty() {
        out += &format!("<h2>Notes</h2>\n<ul>\n{notes}</ul>\n");
    }
    let facts: String = facts(&results.environment).iter().flat_map(|(label, text)| [element("dt", label), element("dd", text)]).collect();
    out += "<h2>Setup</h2>\n";
    out += &folded("", "Machine and command", &format!("<dl>\n{facts}</dl>\n"));
    out += &folded("", "How to read the details", &legend(results).into_iter().map(|line| element("p", line)).collect::<String>());
    out + "</html>\n"
}

fn cluster(cluster: &Hardware) -> String {
    let mut out = format!("<p class=\"finding\">{}</p>\n", escape(&hardware::overview(cluster)));
    out.extend(hardware::hosts(cluster).iter().map(table));
    out.extend(hardware::disks(cluster).map(|disks| folded("", "Each disk", &table(&disks))));
    out
}

fn leads(results: &Results) -> String {
    let card = |(title, row): (&str, &Row)| {
        let result = element("strong", &ceiling::result(row));
        let parts = [element("h2", title), result, element("p", &ceiling::beside_disk(results, row)), element("small", row.label())];
        format!("<div>\n{}</div>\n", parts.concat())
    };
    let cards: String = ceiling::leads(results).into_iter().map(card).collect();
    if cards.is_empty() { cards } else { format!("<div class=\"leads\">\n{cards}</div>\n") }
}

/// The cells of one job of a ceiling. Peers stand below its name.
fn job_line(results: &Results, row: &Row) -> String {
    let parity = parity_percent(results).filter(|_| row.unit == "MiB/s" && row.job.contains("write"));
    let peers = targets(results).into_iter().filter(|name| !["raw", "pass", "mount"].contains(name)).filter_map(|name| row.column(name));
    let mut remarks = Vec::new();
    if row.under_load {
        remarks.push("The median latency, its 99th percentile, and the rate of the stream".into());
    }
    for peer in peers {
        let first = match peer.stats {
            Some(stats) if row.under_load => loaded::time(stats.median),
            _ => figure(peer),
        };
        remarks.push(format!("{}: {}", peer.name, [vec![first], loaded::remarks(row, &peer.name)].concat().join(", ")));
    }
    if parity.zip(row.percent).is_some_and(|(limit, percent)| percent > limit) {
        remarks.push("This is above the parity limit, so Disk may be understated".into());
    }
    remarks.extend(hardware::excess(row).into_iter().chain(hardware::cpu_time(row)));
    let remarks: String = remarks.iter().map(|remark| element("small", remark)).collect();
    let share = row.percent.or(hardware::share(row)).map_or("–".into(), |percent| format!("{} %", number(percent)));
    let disk = row.raw.map(|stats| ceiling::with_unit(row, stats)).or(hardware::value(row)).unwrap_or("–".into());
    let cell = |target: &str, text: &str| {
        let below: String = loaded::remarks(row, target).iter().map(|remark| element("small", remark)).collect();
        format!("<span>{}{below}</span>\n", escape(text))
    };
    let limit = ceiling::limit(row).unwrap_or("–");
    let cells = [element("span", &share), cell("mount", &ceiling::result(row)), cell("raw", &disk), element("span", limit)];
    format!("<span>{}{remarks}</span>{}{}", escape(row.label()), charts::share(row, parity), cells.concat())
}

fn job_details(results: &Results, row: &Row) -> String {
    let row = &with_shown_names(results, row);
    let mut out = element("p", &conditions(row));
    out.extend(hardware::arithmetic(row).iter().map(|line| element("p", line)));
    out.extend(row.fio_options.iter().map(|line| format!("<p>fio: <code>{}</code></p>\n", escape(line))));
    out + format!("<div class=\"charts\">\n{}{}</div>\n{}", charts::bars(row), charts::timeline(row), table(&details(row))).as_str()
}

/// All arguments are HTML.
fn folded(attributes: &str, summary: &str, body: &str) -> String {
    format!("<details><summary{attributes}>{summary}</summary>\n{body}</details>\n")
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
