//! Runs `holdfast up` as the service's user until it is ready, and stops it. A file that the service cannot read therefore fails here.

use super::account::Account;
use crate::args::NODE_CONFIG;
use anyhow::{Context, ensure};
use holdfast_fs_daemon::node::PIPED_TOKEN;
use holdfast_fs_daemon::supervision::CONFIG_VARIABLE;
use nix::sys::signal::{Signal, kill};
use nix::sys::stat::{Mode, umask};
use nix::unistd::Pid;
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

const LOG_LEVELS: &str = "warn,openraft=off,aws_=off";

/// `settings` takes the place of the configuration file. Without an account, the service runs as root.
pub fn run(account: Option<&Account>, settings: &str, flags: &[&str], token: Option<String>) -> anyhow::Result<()> {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("holdfast").args(["up", "--config", NODE_CONFIG]).args(flags).current_dir("/").stdout(Stdio::piped());

    // The service will not have this shell's variables, such as credentials for a store.
    let inherited = std::env::vars_os()
        .filter(|(name, _)| name.as_encoded_bytes().starts_with(b"HOLDFAST_") || name == "PATH" || name == "AWS_EC2_METADATA_DISABLED");
    command.env_clear().env("HOLDFAST_LOG", LOG_LEVELS).envs(inherited).env(CONFIG_VARIABLE, settings);
    if let Some(token) = token {
        // The user cannot read the token's file, and everybody could read an argument.
        command.args(["--token-file", "-"]).env(PIPED_TOKEN, token);
    }

    account.into_iter().for_each(|account| account.run_as(&mut command));
    let mask = Mode::from_bits_truncate(if account.is_some() { 0o077 } else { 0o022 });
    let become_service = move || -> std::io::Result<()> {
        umask(mask);
        // After the change of user, which would clear it.
        Ok(nix::sys::prctl::set_pdeathsig(Signal::SIGTERM)?)
    };
    // SAFETY: the closure only makes system calls, and allocates nothing.
    unsafe { command.pre_exec(become_service) };

    let mut node = command.spawn().context("cannot run this program as the user of the service")?;

    let mut was_ready = false;
    for line in BufReader::new(node.stdout.take().expect("the output is piped")).lines().map_while(Result::ok) {
        if line == "ready" {
            was_ready = true;
            kill(Pid::from_raw(node.id() as i32), Signal::SIGTERM)?;
        } else {
            crate::foreground::say(&line);
        }
    }

    let status = node.wait()?;
    ensure!(was_ready && status.success(), "the first startup did not finish, so the service is not set up; the command can be repeated");
    Ok(())
}
