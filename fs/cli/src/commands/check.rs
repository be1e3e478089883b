//! `--check` of `up` and `mount`: the effective settings, in the form of a configuration file.

use crate::args::{Cli, key_of};
use anyhow::Context;
use clap::parser::ValueSource;
use clap::{ArgAction, CommandFactory};
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// `arguments` already include those of the configuration file. Defaults become comments, because some are valid only beside another flag.
pub fn settings(arguments: &[OsString]) -> anyhow::Result<String> {
    let mut cli = Cli::command();
    let matches = cli.try_get_matches_from_mut(arguments)?;
    let (name, given) = matches.subcommand().context("there is no command")?;
    let command = cli.find_subcommand(name).context("the command is unknown")?;

    let mut text = String::new();
    for arg in command.get_arguments().filter(|arg| !matches!(arg.get_id().as_str(), "help" | "config" | "check")) {
        let (id, key) = (arg.get_id().as_str(), key_of(arg));
        let is_data_directory = id == "source" && given.get_one::<String>(id).is_some_and(|source| Path::new(source).exists());
        let is_path = is_data_directory || arg.get_value_parser().type_id() == std::any::TypeId::of::<PathBuf>();

        let quoted = |value: &std::ffi::OsStr| {
            // A configuration file's relative paths start at the file.
            let absolute = std::path::absolute(value).ok().filter(|_| is_path);
            serde_json::Value::from(absolute.as_deref().map_or(value, |path| path.as_os_str()).to_string_lossy()).to_string()
        };
        let values = Vec::from_iter(given.get_raw(id).into_iter().flatten().map(quoted));

        let value = match arg.get_action() {
            ArgAction::SetTrue => given.get_flag(id).to_string(),
            ArgAction::Append => format!("[{}]", values.join(", ")),
            _ => values.concat(),
        };
        text += &match given.value_source(id) {
            None => default_in_help(arg).map_or_else(|| format!("# {key} is not set\n"), |default| format!("# {key}: {default}\n")),
            Some(ValueSource::DefaultValue) => format!("# {key} = {value} (default)\n"),
            Some(_) => format!("{key} = {value}\n"),
        };
    }
    Ok(text)
}

/// A default that depends on the cluster or the machine is only described, at the end of the flag's help.
fn default_in_help(arg: &clap::Arg) -> Option<String> {
    let help = arg.get_help()?.to_string();
    Some(format!("default{}", help.strip_suffix(']')?.rsplit_once(" [default")?.1))
}
