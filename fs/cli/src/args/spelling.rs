//! Turns other spellings of a command line into the one that the parser knows.

use super::Cli;
use clap::CommandFactory;
use std::ffi::OsString;

/// The commands of released versions that have moved. `fs` and `cluster token` are hidden commands instead.
const MOVED: [([&str; 2], &[&str]); 8] = [
    (["admin", "osd"], &["disk"]),
    (["admin", "meta"], &["meta"]),
    (["admin", "scrub"], &["scrub"]),
    (["admin", "clients"], &["client", "list"]),
    (["admin", "locks"], &["client", "locks"]),
    (["admin", "evict"], &["client", "evict"]),
    (["cluster", "ok-to-stop"], &["node", "ok-to-stop"]),
    (["cluster", "remove"], &["node", "remove"]),
];

/// The flags that select a cluster. They may stand before or between the words of a command.
const SELECTORS: [&str; 3] = ["--cluster", "--token-file", "--data"];

pub fn normalise(mut arguments: Vec<OsString>) -> Vec<OsString> {
    // `admin help osd` is `help admin osd`.
    if arguments.get(2).is_some_and(|word| word == "help") && MOVED.iter().any(|([group, _], _)| arguments[1] == *group) {
        arguments.swap(1, 2);
    }

    let first = if arguments.get(1).is_some_and(|word| word == "help") { 2 } else { 1 };
    let root = Cli::command();
    let (mut command, mut at, mut selectors) = (&root, first, Vec::new());

    while command.has_subcommands() && !command.is_hide_set() && at < arguments.len() {
        let word = arguments[at].to_string_lossy().into_owned();
        if SELECTORS.contains(&word.split('=').next().unwrap_or_default()) {
            let end = arguments.len().min(at + if word.contains('=') { 1 } else { 2 });
            selectors.extend(arguments.drain(at..end));
        } else if let Some((_, present)) = MOVED.iter().find(|(released, _)| arguments[first..=at] == *released) {
            arguments.splice(first..=at, present.iter().map(OsString::from));
            (command, at) = (&root, first);
        } else if let Some(subcommand) = command.find_subcommand(&word) {
            (command, at) = (subcommand, at + 1);
        } else {
            break;
        }
    }

    // Without a complete command, the parser's error should be about the command.
    if !command.has_subcommands() || command.is_hide_set() {
        arguments.splice(at..at, selectors);
    }
    super::token::put_subcommand_first(&mut arguments);
    arguments
}
