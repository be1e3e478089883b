//! Habits of source files: a header, a bearable length, nothing left undone.

use crate::tree::{files, read};

const FOLDERS: [&str; 4] = ["objstore", "meta", "fs", "bench"];
/// A file past this hides two nouns.
const LINES_MAX: usize = 800;

fn sources() -> impl Iterator<Item = (String, String)> {
    FOLDERS.iter().flat_map(|f| files(f, ".rs")).map(|p| (p.to_string_lossy().into_owned(), read(&p))).filter(|(p, _)| {
        !p.contains("/target/") && !p.ends_with("generated.rs") && !p.starts_with("bench/faultdisk/") && !p.starts_with("bench/tidy/")
    })
}

fn is_test(path: &str) -> bool {
    path.contains("/tests/") || path.ends_with("tests.rs") || path.contains("/fuzz/") || path.contains("conformance")
}

/// The part of a file that ships: before its inline test module.
fn shipped(text: &str) -> &str {
    text.find("#[cfg(test)]\nmod tests").map_or(text, |at| &text[..at])
}

#[test]
fn every_file_says_what_it_is() {
    let bad: Vec<_> = sources().filter(|(_, t)| !t.starts_with("//!")).map(|(p, _)| p).collect();
    assert!(bad.is_empty(), "files without a header: {bad:?}");
}

#[test]
fn no_file_hides_two_nouns() {
    let bad: Vec<_> = sources().filter(|(p, t)| !is_test(p) && shipped(t).lines().count() > LINES_MAX).map(|(p, _)| p).collect();
    assert!(bad.is_empty(), "files over {LINES_MAX} lines: {bad:?}");
}

#[test]
fn nothing_is_left_undone() {
    let marks = ["todo!(", "unimplemented!(", "TODO", "FIXME", "XXX", "HACK", "#[ignore"];
    for (path, text) in sources() {
        for (n, line) in text.lines().enumerate() {
            // `make test-full` runs these, so they are not disabled tests.
            let rest = line.replace("#[ignore = \"full: ", "");
            assert!(!marks.iter().any(|m| rest.contains(m)), "{path}:{}: {line}", n + 1);
        }
    }
}

#[test]
fn shipped_code_does_not_unwrap() {
    for (path, text) in sources().filter(|(p, _)| !is_test(p) && !p.contains("/examples/")) {
        for (n, line) in shipped(&text).lines().enumerate() {
            let code = line.split("//").next().unwrap_or("");
            assert!(!code.contains(".unwrap()"), "{path}:{}: {line}", n + 1);
        }
    }
}

#[test]
fn only_replay_and_the_migration_know_the_levels_below_9() {
    let may_know = |path: &str| path.starts_with("meta/core/") || path.contains("/migrate") || path == "objstore/base/src/level.rs";
    let exempt = [
        // A cluster file without a level is of the first release.
        "objstore/host/src/layout/file.rs",
        // These tests make the rows of an earlier release, or start from the empty database.
        "meta/server/src/service/tests/level.rs",
        "meta/server/src/service/tests/lifecycle.rs",
        "meta/server/src/service/tests/transfer.rs",
        "meta/server/src/service/tests/undelete/team.rs",
    ];
    let old_levels = Vec::from_iter((1..9).flat_map(|level| [format!("FormatLevel::V{level}"), format!("FormatLevel({level}")]));

    for (path, text) in sources().filter(|(path, _)| !may_know(path) && !exempt.contains(&path.as_str())) {
        for (n, line) in text.lines().enumerate() {
            let mut rests = old_levels.iter().flat_map(|level| line.split(level.as_str()).skip(1));
            assert!(rests.all(|rest| rest.starts_with(|c: char| c.is_ascii_digit())), "{path}:{}: {line}", n + 1);
        }
    }
}

#[test]
fn messages_use_the_current_names_of_commands() {
    let older = [
        "fs ",
        "admin osd",
        "admin meta ",
        "admin scrub",
        "admin clients",
        "admin locks",
        "admin evict",
        "cluster token",
        "cluster remove",
    ];
    for (path, text) in sources().filter(|(path, _)| !is_test(path) && !path.starts_with("bench/")) {
        for (n, line) in shipped(&text).lines().enumerate() {
            // The JSON status keeps the released sentences that follow `or`, and an older command still has its usage line.
            let is_exempt = ["//", "or \"", "override_usage"].iter().any(|start| line.trim_start().starts_with(start));
            assert!(is_exempt || !older.iter().any(|words| line.contains(&format!("holdfast {words}"))), "{path}:{}: {line}", n + 1);
        }
    }
}
