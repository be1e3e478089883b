//! What the parser's own help lacks: groups of commands, a short `-h` for the servers, and hints for a command in the wrong place.

use super::Cli;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command, CommandFactory, FromArgMatches};
use std::ffi::OsString;

/// Each group's first command, and its heading.
const GROUPS: [(&str, &str); 5] = [("up", "Basic"), ("bucket", "Data"), ("key", "Access"), ("disk", "Maintenance"), ("bench", "Other")];

/// The flags that `up -h` and `mount -h` show.
const COMMON_FLAGS: [&str; 15] = [
    "osds",
    "code",
    "mount",
    "bucket",
    "options",
    "s3",
    "console",
    "memory",
    "metrics",
    "config",
    "listen",
    "init",
    "join",
    "token_file",
    "background",
];

/// A mistake in the arguments that the parser cannot see. The exit status is 2, as for those that it sees.
#[derive(Debug)]
pub struct UsageError(pub &'static str);

impl std::error::Error for UsageError {}

impl std::fmt::Display for UsageError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.0)
    }
}

/// Ends the process after a usage error or a request for help.
pub fn parse(arguments: &[OsString]) -> Cli {
    let mut root = Cli::command();
    match arguments.get(1).and_then(|word| word.to_str()) {
        None | Some("help" | "--help" | "-h") => root = grouped(root),
        Some(name @ ("up" | "mount")) if arguments.iter().any(|word| word == "-h") => root = root.mut_subcommand(name, shortened),
        Some(_) => {}
    }
    let parsed = root.try_get_matches_from_mut(arguments).and_then(|matches| Cli::from_arg_matches(&matches));
    parsed.unwrap_or_else(|error| {
        if error.kind() == clap::error::ErrorKind::DisplayVersion {
            crate::test_build::announce();
        }
        with_hint(error, &root, arguments).exit()
    })
}

fn grouped(root: Command) -> Command {
    let mut listing = format!("\n  {}", root.clone().help_template("{subcommands}").render_help().to_string().trim());
    for (first, heading) in GROUPS {
        listing = listing.replace(&format!("\n  {first} "), &format!("\n\n{heading} commands:\n  {first} "));
    }
    root.help_template(format!("{{about-with-newline}}\n{{usage-heading}} {{usage}}{listing}\n\nOptions:\n{{options}}{{after-help}}"))
}

fn shortened(command: Command) -> Command {
    let first_sentence = |arg: Arg| {
        let is_common = arg.is_positional() || COMMON_FLAGS.contains(&arg.get_id().as_str());
        let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
        arg.hide(!is_common).help(help.split(". ").next().unwrap_or_default().to_string())
    };
    let examples = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    command.mut_args(first_sentence).after_help(format!("{examples}\n\nThese are the common flags. --help lists all."))
}

/// Suggests `meta backup` for `backup`.
fn with_hint(mut error: clap::Error, root: &Command, arguments: &[OsString]) -> clap::Error {
    if error.kind() == ErrorKind::InvalidSubcommand
        && let Some(word) = arguments.get(1).filter(|word| root.find_subcommand(word).is_none())
    {
        let groups = root.get_subcommands().filter(|group| group.find_subcommand(word).is_some());
        let commands = Vec::from_iter(groups.map(|group| format!("{} {}", group.get_name(), word.display())));
        if !commands.is_empty() {
            error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(commands));
        }
    }
    error
}
