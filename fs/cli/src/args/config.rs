//! `--config FILE`: settings become command-line arguments, so every flag has a key and the same checks.

use super::Cli;
use super::settings::parse_config;
use anyhow::{Context, anyhow, bail, ensure};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, CommandFactory};
use holdfast_fs_daemon::supervision::CONFIG_VARIABLE;
use holdfast_objstore_host::credentials::decode;
use std::any::TypeId;
use std::collections::BTreeMap;
use std::error::Error;
use std::ffi::OsString;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

const FILE_BYTES_MAX: u64 = 1 << 20;
/// The file that the unit `holdfast-node` reads.
pub const NODE_CONFIG: &str = "/etc/holdfast/node.toml";

/// A command line, extended by the settings of its configuration file.
pub fn with_config(mut arguments: Vec<OsString>) -> anyhow::Result<Vec<OsString>> {
    if !arguments.iter().any(|word| word.as_encoded_bytes().starts_with(b"--config")) {
        return Ok(arguments);
    }
    // Required arguments may be in the file. The final parse reports every other mistake.
    let mut cli = Cli::command().ignore_errors(true);
    if let Ok(matches) = cli.try_get_matches_from_mut(&arguments)
        && let Some((name, given)) = matches.subcommand()
        && let Ok(Some(path)) = given.try_get_one::<PathBuf>("config")
        && let Some(command) = cli.find_subcommand(name)
    {
        extend(&mut arguments, command, given, path).with_context(|| path.display().to_string())?;
    }
    Ok(arguments)
}

fn extend(arguments: &mut Vec<OsString>, command: &Command, given: &ArgMatches, path: &Path) -> anyhow::Result<()> {
    let known: Vec<&Arg> = command.get_arguments().filter(|arg| !matches!(arg.get_id().as_str(), "help" | "config" | "check")).collect();
    let settings = read_settings(path, &known)?;
    let typed: Vec<&Arg> =
        known.iter().copied().filter(|arg| given.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine)).collect();
    let excludes = |a: &Arg, b: &Arg| a == b || command.get_arg_conflicts_with(a).contains(&b);
    let path = std::path::absolute(path)?;
    let mut flags = Vec::new();
    for arg in known.into_iter().filter(|arg| !typed.iter().any(|other| excludes(arg, other) || excludes(other, arg))) {
        let key = key_of(arg);
        let Some(values) = settings.get(&key) else { continue };
        ensure!(values.len() == 1 || matches!(arg.get_action(), ArgAction::Append), "{key} takes one value, not a list");
        for value in values {
            let argument = argument(arg, value, path.parent().unwrap_or(&path)).with_context(|| format!("{key} = {value:?}"))?;
            if arg.is_positional() { arguments.extend(argument) } else { flags.extend(argument) }
        }
    }
    arguments.splice(2..2, flags);
    Ok(())
}

pub fn key_of(arg: &Arg) -> String {
    arg.get_id().as_str().replace('_', "-")
}

pub(super) fn normal_key(written: &str) -> String {
    written.trim_start_matches('-').to_ascii_lowercase().replace('_', "-")
}

static TEXT: OnceLock<String> = OnceLock::new();

/// The contents of the configuration file, once it is read.
pub fn config_text() -> Option<String> {
    TEXT.get().cloned()
}

pub(super) fn read_text(path: &Path) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    let size = std::fs::File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    ensure!((size as u64) < FILE_BYTES_MAX, "the file is too large for a configuration");
    ensure!(size > 0, "the file is empty");
    Ok(decode(&bytes))
}

fn read_settings(path: &Path, known: &[&Arg]) -> anyhow::Result<BTreeMap<String, Vec<String>>> {
    let text = std::env::var(CONFIG_VARIABLE).or_else(|_| read_text(path))?;
    TEXT.get_or_init(|| text.clone());
    let keys: Vec<String> = known.iter().map(|arg| key_of(arg)).collect();
    let mut settings = BTreeMap::new();
    for (written, values) in parse_config(&text).map_err(anyhow::Error::msg)? {
        let key = normal_key(&written);
        ensure!(keys.contains(&key), "unknown setting '{written}'; the settings are {}", keys.join(", "));
        ensure!(settings.insert(key, values).is_none(), "{written} is set twice");
    }
    Ok(settings)
}

/// One setting as an argument. Paths are relative to `base`. A flag that is off gives `None`.
fn argument(arg: &Arg, value: &str, base: &Path) -> anyhow::Result<Option<OsString>> {
    if !arg.get_action().takes_values() {
        return match value.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" | "1" => Ok(Some(format!("--{}", key_of(arg)).into())),
            "false" | "no" | "off" | "0" => Ok(None),
            _ => bail!("write true or false"),
        };
    }

    ensure!(
        !value.contains(|c: char| c == char::REPLACEMENT_CHARACTER || c.is_control()),
        "the value has an unreadable character; save the file as UTF-8"
    );
    let alone = Arg::new("value").value_parser(arg.get_value_parser().clone()).value_delimiter(arg.get_value_delimiter());
    let checked = Command::new("config").arg(alone).try_get_matches_from(["config", "--", value]);
    checked.map_err(|e| anyhow!(e.source().map_or_else(|| "the value is empty or invalid".into(), ToString::to_string)))?;

    let mut argument = OsString::from(arg.get_long().map_or(String::new(), |long| format!("--{long}=")));
    if arg.get_value_parser().type_id() == TypeId::of::<PathBuf>() || (arg.get_id() == "source" && value.starts_with('.')) {
        ensure!(!value.starts_with(['~', '$']), "no shell expands this path; write it in full");
        ensure!(value == value.trim(), "remove the spaces around the path");
        argument.push(base.join(value));
    } else {
        argument.push(value);
    }
    Ok(Some(argument))
}
