//! `holdfast up --check`: the effective settings, in the form of a configuration file.

use crate::args::{Cli, key_of};
use anyhow::Context;
use clap::parser::ValueSource;
use clap::{ArgAction, CommandFactory};
use std::ffi::OsString;

/// `arguments` already include those of the configuration file. Defaults become comments, because some are valid only beside another flag.
pub fn settings(arguments: &[OsString]) -> anyhow::Result<String> {
    let mut cli = Cli::command();
    let matches = cli.try_get_matches_from_mut(arguments)?;
    let (command, given) = cli.find_subcommand("up").zip(matches.subcommand_matches("up")).context("only `up` has --check")?;
    let mut text = String::new();
    for arg in command.get_arguments().filter(|arg| !matches!(arg.get_id().as_str(), "help" | "config" | "check")) {
        let (id, key) = (arg.get_id().as_str(), key_of(arg));
        let is_path = arg.get_value_parser().type_id() == std::any::TypeId::of::<std::path::PathBuf>();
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
            None => format!("# {key} is not set\n"),
            Some(ValueSource::DefaultValue) => format!("# {key} = {value} (default)\n"),
            Some(_) => format!("{key} = {value}\n"),
        };
    }
    Ok(text)
}
