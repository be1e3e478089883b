//! The charts of one job. A target has the same colour in all of them.

use super::html::escape;
use super::number;
use super::tables::figure;
use crate::results::{Row, Timeline};

const COLOURS: [&str; 8] = ["#8b95a3", "#4f93d6", "#12a075", "#e08a1e", "#c264b0", "#d4553f", "#8a7be0", "#a39a25"];
const WIDTH: f64 = 500.0;

fn svg(label: &str, height: f64, body: &str) -> String {
    format!(
        "<svg viewBox=\"0 0 {WIDTH} {height}\" role=\"img\" aria-label=\"{}\">\n{}{body}</svg>\n",
        escape(label),
        text(0.0, 14.0, "start", label)
    )
}

fn text(x: f64, y: f64, anchor: &str, text: &str) -> String {
    format!("<text x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\">{}</text>\n", escape(text))
}

/// A bar for the mount's share of the disk's rate, with marks for the passthrough and the `parity` limit. It is HTML, so that it stretches.
pub fn share(row: &Row, parity: Option<f64>) -> String {
    let Some(percent) = row.percent.or(super::hardware::share(row)) else { return "<span></span>".into() };
    let pass = row.column("pass").and_then(|pass| pass.percent);
    let mut marks = pass.map(|pass| format!("<i style=\"left:{:.1}%\"></i>", pass.min(100.0))).unwrap_or_default();
    marks.extend(parity.map(|limit| format!("<i class=\"parity\" style=\"left:{limit:.1}%\"></i>")));
    format!("<span class=\"track\"><span style=\"width:{:.1}%\"></span>{marks}</span>", percent.min(100.0))
}

/// A bar for each target's median, with the range of the rounds.
pub fn bars(row: &Row) -> String {
    const LEFT: f64 = 110.0;
    const LENGTH: f64 = 250.0;
    const STEP: f64 = 26.0;
    let most = row.columns.iter().filter_map(|column| column.stats).map(|stats| stats.max).fold(1e-9, f64::max);
    let (mut body, mut top) = (String::new(), STEP);
    for (column, colour) in row.columns.iter().zip(COLOURS.iter().cycle()) {
        body += &text(0.0, top + 14.0, "start", &format!("{:.15}", column.name));
        body += &text(LEFT + LENGTH + 10.0, top + 14.0, "start", &figure(column));
        if let Some(stats) = column.stats {
            let [median, min, max] = [stats.median, stats.min, stats.max].map(|value| value / most * LENGTH);
            body += &format!("<rect fill=\"{colour}\" x=\"{LEFT}\" y=\"{top}\" width=\"{:.1}\" height=\"20\"/>\n", median.max(2.0));
            body += &format!("<path class=\"range\" d=\"M{:.1} {}v8m0 -4h{:.1}m0 -4v8\"/>\n", LEFT + min, top + 6.0, max - min);
        }
        top += STEP;
    }
    svg(&format!("{}, {} is better", row.unit, if row.lower_is_better() { "lower" } else { "higher" }), top, &body)
}

/// Throughput over time, with the rounds side by side on one scale.
pub fn timeline(row: &Row) -> String {
    const LEFT: f64 = 66.0;
    const TOP: f64 = 30.0;
    const BOTTOM: f64 = 130.0;

    let Some(rounds) = row.columns.iter().map(|column| column.timelines.len()).max().filter(|rounds| *rounds > 0) else {
        return String::new();
    };
    let all = || row.columns.iter().flat_map(|column| &column.timelines);
    let most = all().flat_map(|timeline| &timeline.rates).copied().fold(1e-9, f64::max);
    let longest_ms = all().map(|timeline| timeline.interval_ms * timeline.rates.len() as f64).fold(1e-9, f64::max);

    let pitch = (WIDTH - LEFT) / rounds as f64;
    let (left, panel) = (|round: usize| LEFT + round as f64 * pitch, pitch * 0.95);

    let mut body = text(LEFT - 6.0, TOP + 4.0, "end", &number(most)) + text(LEFT - 6.0, BOTTOM + 4.0, "end", "0").as_str();
    body += &text(LEFT, BOTTOM + 16.0, "start", &format!("one panel per round, each {} ms wide", number(longest_ms)));
    body.extend((0..rounds).map(|round| format!("<path class=\"axis\" d=\"M{:.1} {TOP}V{BOTTOM}h{panel:.1}V{TOP}z\"/>\n", left(round))));

    for (column, colour) in row.columns.iter().zip(COLOURS.iter().cycle()) {
        for (round, Timeline { interval_ms, rates }) in column.timelines.iter().enumerate() {
            let mut path = String::new();
            for (index, rate) in rates.iter().enumerate() {
                let (x, y) = (left(round) + (index + 1) as f64 * interval_ms / longest_ms * panel, BOTTOM - rate / most * (BOTTOM - TOP));
                path += &if index == 0 { format!("M{:.1} {y:.1}H{x:.1}", left(round)) } else { format!("V{y:.1}H{x:.1}") };
            }
            body += &format!("<path stroke=\"{colour}\" stroke-width=\"2\" d=\"{path}\"><title>{}</title></path>\n", escape(&column.name));
        }
    }

    svg(&format!("{} over time", if row.lower_is_better() { "operations/s" } else { &row.unit }), BOTTOM + 22.0, &body)
}
