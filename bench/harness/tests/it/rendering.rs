//! Reports from a stored results file, byte for byte. `BLESS=1 cargo test -p holdfast-bench-harness` writes them anew.

use holdfast_bench_harness::for_tests::{add_settled_read, embedded, terminal};
use holdfast_bench_harness::{Results, Row, render, render_beside};

const RESULTS: &str = include_str!("golden/results.json");
/// Invented figures for the jobs under load.
const LOADED: &str = include_str!("golden/loaded.json");

#[test]
fn reports_are_the_golden_ones() {
    let rendered = render(RESULTS).unwrap();
    let loaded = render(LOADED).unwrap();
    let printed = terminal(&serde_json::from_str(LOADED).unwrap());
    for (name, text) in [
        ("report.md", &rendered.markdown),
        ("report.html", &rendered.html),
        ("loaded.md", &loaded.markdown),
        ("loaded.html", &loaded.html),
        ("loaded.txt", &printed),
    ] {
        let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/golden").join(name);
        if std::env::var_os("BLESS").is_some() {
            std::fs::write(&path, text).unwrap();
        }
        assert!(*text == std::fs::read_to_string(&path).unwrap(), "{name} is not the golden one");
    }
}

#[test]
fn a_report_loads_nothing_from_elsewhere_and_escapes_what_it_shows() {
    let html = render(RESULTS).unwrap().html;
    for outside in ["http", "src=", "url(", "@import", "<script", "<link"] {
        assert!(!html.contains(outside), "{outside}");
    }
    assert!(html.contains("prefers-color-scheme:dark") && html.contains("<svg"));
    assert!(html.contains("disk &lt;fast&gt; &amp; small"), "the drive's model is escaped");
}

#[test]
fn every_field_of_the_first_release_survives_reading_and_writing() {
    let old: serde_json::Value = serde_json::from_str(RESULTS).unwrap();
    let new = serde_json::to_value(serde_json::from_str::<Results>(RESULTS).unwrap()).unwrap();
    for object in ["/environment", "/rows/0", "/rows/1", "/rows/2"] {
        for (key, value) in old.pointer(object).unwrap().as_object().unwrap() {
            assert_eq!(new.pointer(object).unwrap().get(key), Some(value), "{object}/{key}");
        }
    }
}

#[test]
fn a_report_can_be_drawn_again_beside_its_results() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("results.json");
    std::fs::write(&path, RESULTS).unwrap();
    render_beside(&path).unwrap();
    assert!(dir.path().join("report.md").exists() && dir.path().join("report.html").exists());
    std::fs::write(&path, "{}").unwrap();
    assert!(render_beside(&path).unwrap_err().to_string().contains("results.json"));
}

/// The headlines of the golden results after a change.
fn headlines(change: impl FnOnce(&mut Results)) -> Vec<String> {
    let mut results: Results = serde_json::from_str(RESULTS).unwrap();
    change(&mut results);
    let html = render(&serde_json::to_string(&results).unwrap()).unwrap().html;
    let headline =
        |line: &str| ["warning", "finding"].iter().find_map(|class| line.strip_prefix(&format!("<p class=\"{class}\">")).map(String::from));
    html.lines().filter_map(headline).collect()
}

#[test]
fn a_noisy_run_says_so_first() {
    assert!(headlines(|_| {})[0].starts_with("Holdfast reaches"));
    assert!(headlines(|results| results.environment.quick = true)[0].starts_with("This run was noisy"));
    assert!(headlines(|results| results.rows[0].flagged_rounds = vec![1, 2, 3])[0].contains("noisy. In 1 of 3 jobs"));
    assert!(headlines(|results| results.rows[0].raw.as_mut().unwrap().min = 1.0)[0].contains("noisy. In 1 of 3 jobs"));
}

#[test]
fn the_limit_of_the_code_is_shown_only_where_it_applies() {
    let limit = |lines: Vec<String>| lines.into_iter().find(|line| line.contains("parity"));
    assert!(limit(headlines(|_| {})).unwrap().contains("4+2 limits large writes to 67 % of its speed"));
    assert_eq!(limit(headlines(|results| results.environment.code = "1+0".into())), None);
    assert_eq!(limit(headlines(|results| results.environment.other_device = true)), None);
}

/// Every built-in job, each with the figures of one measured row. The CPU limits all but the reads after overwrites.
fn all_jobs() -> Results {
    let mut results: Results = serde_json::from_str(include_str!("../../../results/mount.json")).unwrap();
    let mut jobs = embedded();
    add_settled_read(&mut jobs);
    let measured = results.rows[0].clone();
    results.rows.clear();
    let loaded: Results = serde_json::from_str(LOADED).unwrap();
    for job in jobs {
        if let Some(row) = loaded.rows.iter().find(|row| row.job == job.name) {
            results.rows.push(row.clone());
            continue;
        }
        let (percent, limit) = if job.name == "aged-read" { (6.0, "the thread data-2") } else { (60.0, "the CPU") };
        let row = Row { job: job.name, title: job.claim, unit: job.unit.into(), ..measured.clone() };
        results.rows.push(Row { percent: Some(percent), limited_by: Some(limit.into()), ..row });
    }
    results
}

#[test]
fn a_ceiling_leads_with_four_figures_and_its_limit_and_folds_the_details() {
    let mut results = all_jobs();
    results.rows[0].title = "large <writes>".into();
    results.environment.settings.insert("settle".into(), "0ns".into());
    let rendered = render(&serde_json::to_string(&results).unwrap()).unwrap();
    let parts = [
        "Streaming reads",
        "60 % of the disk's",
        "Small reads",
        "Durable writes",
        "Latency under load",
        "median, p99 48 ms; the disk takes 800 µs, p99 3.2 ms",
        "limited by the CPU in 28 of 29 jobs, and by one thread in 1.",
        "6 % straight after random overwrites, and 60 % after a pause",
        "large &lt;writes",
        "Random reads",
        "Sustained overwrites",
        "settle: 0",
    ];
    for text in [&rendered.html, &rendered.markdown] {
        assert!(parts.map(|part| text.find(part).expect(part)).is_sorted());
        assert!(!text.contains("Streaming writes"));
    }
    let unfolded: String = rendered.html.split("</details>").map(|part| part.split("</summary>").next().unwrap()).collect();
    assert_eq!(unfolded.matches("<summary class=\"job\">").count(), results.rows.len());
    assert!(["<svg", "<table", "data-2"].iter().all(|detail| rendered.html.contains(detail) && !unfolded.contains(detail)));
}

#[test]
fn results_without_a_job_under_load_keep_their_four_figures() {
    let html = render(include_str!("../../../results/mount.json")).unwrap().html;
    assert_eq!(html.matches("<strong>").count(), 4);
}

#[test]
fn a_latency_is_not_set_beside_an_unrelated_or_failed_disk() {
    let mut results: Results = serde_json::from_str(LOADED).unwrap();
    results.rows[0].percent = None;
    assert!(terminal(&results).contains("12 ms  median, p99 48 ms; not comparable with the disk\n"));
    results.rows[0].raw = None;
    assert!(terminal(&results).contains("12 ms  median, p99 48 ms; the disk has no figure\n"));
}

#[test]
fn the_terminal_has_every_figure_within_100_columns() {
    let mut results = all_jobs();
    results.environment.notes.push("a long note of 5 % ".repeat(20));
    let widest = |text: &str| text.lines().map(|line| line.chars().count()).max().unwrap();
    let text = terminal(&results);
    assert!(widest(&text) <= 100 && text.contains("SeaweedFS") && text.matches("  settled-read ").count() == 2, "{text}");
    assert_eq!(text.matches("5 %").count() - terminal(&all_jobs()).matches("5 %").count(), 20);

    results.rows.iter_mut().for_each(|row| row.columns.retain(|column| ["raw", "pass", "mount"].contains(&column.name.as_str())));
    let text = terminal(&results);
    assert!(widest(&text) <= 100 && text.matches("  settled-read ").count() == 1, "{text}");
}

#[test]
fn a_large_write_shows_the_parity_limit_and_is_flagged_above_it() {
    for (job, percent, expected) in
        [("seq-write", 60.0, [true, false]), ("seq-write", 70.0, [true, true]), ("seq-read", 70.0, [false, false])]
    {
        let mut results: Results = serde_json::from_str(RESULTS).unwrap();
        (results.rows[1].job, results.rows[1].percent) = (job.into(), Some(percent));
        let html = render(&serde_json::to_string(&results).unwrap()).unwrap().html;
        assert_eq!(["class=\"parity\" style=\"left:66.7%", "above the parity limit"].map(|part| html.contains(part)), expected, "{job}");
    }
}
