//! Documents that must stay true.

use crate::tree::{files, read, root};
use std::collections::HashSet;
use std::path::{Path, PathBuf};

/// The README, the changelog and the pages under docs/, except formats.
fn manual() -> Vec<PathBuf> {
    let pages = files("docs", ".md").into_iter().filter(|page| !page.starts_with("docs/dev/formats"));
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
            assert!(is_shipped, "{page:?} links to {link}, which the books lack");
            let found = fragment.is_empty() || read(&target).lines().any(|line| line.starts_with('#') && anchor(line) == fragment);
            assert!(found, "{page:?} links to {link}: no such heading");
        }
    }
}

#[test]
fn every_page_is_in_exactly_one_book() {
    let (manual, developers) = (read("docs/SUMMARY.md"), read("docs/dev/SUMMARY.md").replace("](", "](dev/").replace("dev/../", ""));

    for page in files("docs", ".md").iter().filter(|page| !page.ends_with("SUMMARY.md")) {
        let link = format!("]({})", page.strip_prefix("docs").unwrap().display());
        let is_for_developers = page.starts_with("docs/design") || page.starts_with("docs/dev");
        assert_eq!(manual.contains(&link), !is_for_developers, "{page:?} in docs/SUMMARY.md");
        assert_eq!(developers.contains(&link), is_for_developers, "{page:?} in docs/dev/SUMMARY.md");
    }
}

/// Whether a page of the manual exists, and has the heading that follows `#` in the link.
fn leads_somewhere(link: &str) -> bool {
    let (page, fragment) = link.split_once('#').unwrap_or((link, ""));
    let Ok(text) = std::fs::read_to_string(root().join("docs").join(page)) else { return false };
    let has_heading = text.lines().any(|line| line.starts_with('#') && anchor(line) == fragment);
    fragment.is_empty() || has_heading || text.contains(&format!("<a id=\"{fragment}\">"))
}

/// The redirects of the book and the package, as links from `docs`: the old one and the new one.
fn redirects() -> Vec<(String, String)> {
    let book = read("book.toml").replace(".html\"", ".md\"").replace(".html#", ".md#");
    let rows = book.lines().filter_map(|line| line.strip_prefix("\"/")?.strip_suffix('"')?.split_once("\" = \""));
    let from_docs = |old: &str, new: &str| match (old.split_once('/'), new.strip_prefix("../")) {
        (Some(_), Some(above)) => above.to_string(),
        (Some((directory, _)), None) => format!("{directory}/{new}"),
        (None, _) => new.to_string(),
    };
    rows.map(|(old, new)| (old.to_string(), from_docs(old, new))).collect()
}

#[test]
fn every_redirect_leads_from_a_removed_page_to_a_present_one() {
    let mut pages = HashSet::new();
    for (old, new) in redirects() {
        let page = old.split('#').next().unwrap().to_string();
        assert!(!leads_somewhere(&page), "book.toml redirects {old}, which would replace that page");
        assert!(leads_somewhere(&new), "book.toml redirects {old} to {new}, which is not there");
        assert_eq!(pages.insert(page), !old.contains('#'), "in book.toml, a page must come once, before its headings: {old}");
    }
}

/// Alerts, units, man pages and examples of released packages name these, and operators have copied them.
#[test]
fn the_pages_that_releases_name_lead_somewhere() {
    let named = "BACKUP#back-up-the-metadata CLUSTER CONTAINERS DISKS#a-disk-has-failed INSTALL#running-as-a-service KUBERNETES \
        MONITORING#health MONITORING#warnings-and-notes MOUNT NODES#voters OPERATIONS QUOTAS#at-the-limit README REMOTE-ADMINISTRATION \
        REPAIR#automatic-repair REPAIR#files-are-unreadable S3-ACCESS#https SNAPSHOTS#an-overdue-schedule SPACE#the-cluster-is-full \
        deploy/containers deploy/install#running-as-a-service deploy/kubernetes deploy/three-hosts dev/formats/metadata formats/cluster \
        formats/metadata operate/back-up#back-up-the-metadata operate/grow-and-shrink#the-cluster-is-full operate/grow-and-shrink#voters \
        operate/maintain#automatic-repair operate/maintain#scrub operate/maintain#slow-and-failing-disks operate/monitor#health \
        operate/second-site#a-point-is-held operate/second-site#a-replica-has-stopped operate/second-site#a-snapshot-is-pinned \
        operate/second-site#verify-it recover/a-disk#replace-the-disk recover/by-symptom#files-are-unreadable reference/admin-api \
        reference/status#warnings-and-notes secure/sign-in secure/tls-and-proxies#https use/buckets#at-the-limit \
        use/events#a-webhook-is-failing use/mount use/snapshots#an-overdue-schedule";
    let redirected: HashSet<String> = redirects().into_iter().map(|(old, _)| old).collect();

    for name in named.split_whitespace() {
        let link = if name.contains('#') { name.replace('#', ".md#") } else { format!("{name}.md") };
        assert!(leads_somewhere(&link) || redirected.contains(&link), "{link} leads nowhere; add a redirect to book.toml");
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
fn every_page_that_a_comment_names_is_there() {
    for path in ["objstore", "meta", "fs", "bench"].iter().flat_map(|folder| files(folder, ".rs")) {
        let text = read(&path);
        let comments = text.lines().filter(|line| line.trim_start().starts_with("//"));
        for word in comments.flat_map(|line| line.split([' ', '`', '(', ')', ',', ';', '#'])) {
            let page = word.trim_end_matches(['.', ':']);
            let is_page = page.starts_with("docs/") && page.ends_with(".md");
            assert!(!is_page || root().join(page).is_file(), "{path:?} names {page}, which is not there");
        }
    }
}

#[test]
fn every_promise_names_a_test_that_exists() {
    let text = read("docs/reference/guarantees.md") + &read("docs/dev/guarantees.md");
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

    for promise in text.split("\n- ").skip(1).filter_map(|rest| rest.split("\n\n").next()) {
        assert!(promise.contains("<!-- tests: "), "a promise without a <!-- tests: NAME NAME --> comment: {promise}");
    }

    let lists = text.split("<!-- tests:").skip(1).map(|rest| rest.split_once("-->").expect("the end of the comment").0);
    let mut named = 0;
    for list in lists {
        assert!(!list.trim().is_empty(), "a promise names no test");
        for name in list.split_whitespace() {
            named += 1;
            assert!(defined.contains(name), "a promise names a test that does not exist: {name}");
        }
    }
    assert!(named > 20, "the promises name only {named} tests");
}

#[test]
fn formats_are_drawn() {
    let osd = ["HfOsd", "HfIndex", "HfLog", "HfSegmnt", "HfRc", "HfCkpt", "HfVolume", "HfDirect", "### Codecs"];
    let state = ["HFSTMETA", "HFSTMIRR", "HFSTIMAG", "HFSTROOT", "## The write-ahead log"];
    for (page, layouts) in [("osd", &osd[..]), ("state", &state), ("metadata", &["## Inodes"]), ("cluster", &["holdfast.json"])] {
        let text = read(format!("docs/dev/formats/{page}.md"));
        for layout in layouts {
            assert!(text.contains(layout), "docs/dev/formats/{page}.md lacks {layout}");
        }
    }
}
