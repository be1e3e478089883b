//! Documents that must stay true.

use crate::tree::{files, read, root};
use std::collections::HashSet;
use std::path::{Path, PathBuf};

/// The README, the changelog and the pages under docs/, except formats and design records.
fn manual() -> Vec<PathBuf> {
    let pages = files("docs", ".md").into_iter().filter(|page| !page.starts_with("docs/dev/formats") && !page.starts_with("docs/dev/rfcs"));
    pages.chain(["README.md".into(), "CHANGELOG.md".into()]).collect()
}

/// The anchor that GitHub gives a heading line.
fn anchor(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    title.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')).collect()
}

#[test]
fn links_lead_to_existing_pages_and_headings() {
    for page in files("docs", ".md").into_iter().chain(["README.md".into(), "CHANGELOG.md".into()]) {
        let text = read(&page);
        for link in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()).filter(|link| !link.contains("://")) {
            let (file, fragment) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            assert!(root().join(&target).is_file(), "{page:?} links to {link}: no such file");
            let real = |path: &Path| root().join(path).canonicalize().unwrap();
            let is_shipped = real(&target).starts_with(real(Path::new("docs"))) || target == Path::new("CHANGELOG.md");
            assert!(is_shipped, "{page:?} links to {link}, which the book or the package lacks");
            let found = fragment.is_empty() || read(&target).lines().any(|line| line.starts_with('#') && anchor(line) == fragment);
            assert!(found, "{page:?} links to {link}: no such heading");
        }
    }
}

#[test]
fn the_book_lists_every_page() {
    let summary = read("docs/SUMMARY.md");
    for page in files("docs", ".md").iter().filter(|page| page.parent() != Some(Path::new("docs"))) {
        let link = format!("]({})", page.strip_prefix("docs").unwrap().display());
        assert!(summary.contains(&link), "docs/SUMMARY.md lacks {page:?}");
    }
}

/// Alerts, units, man pages and examples of released packages name these, and operators have copied them.
#[test]
fn the_pages_that_releases_name_lead_somewhere() {
    let named = "BACKUP#back-up-the-metadata CLUSTER CONTAINERS DISKS#a-disk-has-failed INSTALL#running-as-a-service KUBERNETES \
        MONITORING#health MONITORING#warnings-and-notes MOUNT NODES#voters OPERATIONS QUOTAS#at-the-limit REMOTE-ADMINISTRATION \
        REPAIR#automatic-repair REPAIR#files-are-unreadable S3-ACCESS#https SNAPSHOTS#an-overdue-schedule SPACE#the-cluster-is-full";
    for name in named.split_whitespace() {
        let (page, fragment) = name.split_once('#').unwrap_or((name, ""));
        let text = read(format!("docs/{page}.md"));
        let mut section = text.lines().skip_while(|line| !fragment.is_empty() && anchor(line) != fragment);
        assert!(section.any(|line| line.contains("](")), "{name} leads nowhere");
    }
}

#[test]
fn every_file_that_a_document_names_is_there() {
    for doc in manual() {
        let text = read(&doc);
        for word in text.split(['`', '(', ')']) {
            let path = word.split('#').next().unwrap_or(word).trim();
            let looks = path.contains('/') && !path.contains([' ', '*', ':', '<', '$']) && !path.starts_with(['/', '.', '-']);
            let ours =
                ["objstore/", "meta/", "fs/", "bench/", "fio-jobs/", "docs/", "tests/", "scripts/"].iter().any(|f| path.starts_with(f));
            if looks && ours {
                assert!(root().join(path).exists(), "{doc:?} names {path}, which is not there");
            }
        }
    }
}

#[test]
fn every_promise_names_a_test_that_exists() {
    let text = read("docs/dev/SEMANTICS.md") + &read("docs/dev/FAULT-TOLERANCE.md");
    let mut tests = String::new();
    for f in files("tests", ".py") {
        tests.push_str(&read(f));
    }
    for folder in ["objstore", "meta", "fs", "bench"] {
        for f in files(folder, ".rs") {
            tests.push_str(&read(f));
        }
    }
    let heads = tests.lines().filter_map(|line| line.split_once('(')?.0.rsplit_once(' '));
    let defined: HashSet<&str> =
        heads.filter(|(before, _)| before.ends_with("fn") || before.ends_with("def")).map(|(_, name)| name).collect();
    let mut named = 0;
    for promise in text.split("\n- ").skip(1) {
        let list = promise.split_once("<!-- tests:").and_then(|(_, rest)| rest.split_once("-->")).map_or("", |(list, _)| list.trim());
        assert!(!list.is_empty(), "a promise without a <!-- tests: NAME NAME --> comment: {promise}");
        for name in list.split_whitespace() {
            named += 1;
            assert!(defined.contains(name), "a promise names a test that does not exist: {name}");
        }
    }
    assert!(named > 20, "the promises name only {named} tests");
}

#[test]
fn formats_are_drawn() {
    let drawn = files("docs/dev/formats", ".md");
    for name in ["log", "osd", "wal", "stripe", "metadata", "state", "cluster", "volume"] {
        assert!(drawn.iter().any(|d| d.file_stem().is_some_and(|s| s == name)), "docs/dev/formats/{name}.md is missing");
    }
}
