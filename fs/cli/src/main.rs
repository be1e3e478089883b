//! The one binary. It parses, runs a command, and turns an error into one sentence and a non-zero exit; only here the process ends.

// Its macros apply only to the modules that follow.
#[macro_use]
mod print;

mod allocator;
mod args;
mod background;
mod bucket_path;
mod callers;
mod commands;
mod foreground;
mod helper;
mod input;
mod log;
mod mount_channel;
mod mount_point;
mod notify;
mod output;
mod prompt;
mod signals;
mod supervision;
mod table;
mod test_build;
mod umount;

use args::{Cli, Cluster, Command};
use holdfast_fs_daemon::node::{PIPED_TOKEN, read_any_token};
use std::process::ExitCode;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

fn main() -> ExitCode {
    allocator::keep_huge_pages_whole();
    holdfast_fs_daemon::Version::set_commit(env!("BUILD_COMMIT"));
    start_log();
    if std::env::var_os("HOLDFAST_TEST_UNTIMED").is_some_and(|value| value == "1") {
        holdfast_objstore_base::latency::disable();
    }
    if helper::is_invoked() {
        return helper::main();
    }
    if umount::is_invoked() {
        return umount::main();
    }
    let arguments = match args::with_config(args::spelling::normalise(std::env::args_os().collect())) {
        Ok(arguments) => arguments,
        Err(e) => {
            log::print_error(&format!("holdfast: {e:#}"));
            // The exit status of a usage error.
            return ExitCode::from(2);
        }
    };
    match run(args::parse(&arguments), &arguments).and_then(|()| print::check()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => {
            log::print_error(&format!("holdfast: {}", holdfast_fs_daemon::for_terminal(&format!("{e:#}"))));
            if e.is::<args::UsageError>() || e.is::<holdfast_fs_daemon::sign_in::InvalidRules>() {
                ExitCode::from(2)
            } else {
                ExitCode::FAILURE
            }
        }
    }
}

fn run(cli: Cli, arguments: &[std::ffi::OsString]) -> anyhow::Result<()> {
    // The token of that command comes from an identity provider.
    if !matches!(cli.command, Command::Oidc(_)) {
        keep_piped_token(arguments)?;
    }
    let leaves_work_behind = matches!(
        cli.command,
        Command::Up(_)
            | Command::Init(_)
            | Command::Join(_)
            | Command::Mount(_)
            | Command::Csi(_)
            | Command::Cluster(Cluster::Recover { .. })
            | Command::Bench(_)
            | Command::Meta(_)
    );
    if !leaves_work_behind {
        // Whoever reads the first line only wants no more, and no complaint. What serves, mounts or restores must not end so.
        signals::exit_on_closed_output();
    }
    match cli.command {
        Command::Up(a) if a.check => commands::up::check(*a, arguments),
        Command::Up(a) => commands::up::run(*a).inspect_err(notify::failure),
        Command::Init(a) => commands::setup::run(*a, None, arguments),
        Command::Join(a) => commands::setup::run(a.flags, Some(a.nodes.all), arguments),
        Command::Mount(a) if a.check => commands::mount::check(*a, arguments),
        Command::Mount(a) => commands::mount::run(*a).inspect_err(notify::failure),
        Command::Cluster(a) => alone(commands::cluster::run(a)),
        Command::Status(a) => alone(commands::status::run(a)),
        Command::Top(a) => alone(commands::top::run(a)),
        Command::Console(a) => alone(commands::console::run(a)),
        Command::Info(a) => alone(commands::info::run(a)),
        Command::Du(a) => alone(commands::du::run(a)),
        Command::Fs(a) => alone(commands::fs::run(a)),
        Command::Snapshot(a) => alone(commands::snapshot::run(a)),
        Command::Versions(a) => alone(commands::versions::run(a)),
        Command::Replica(a) => alone(commands::replica::run(*a)),
        Command::Quota(a) => alone(commands::quota::run(a)),
        Command::Events(a) => alone(commands::events::run(a)),
        Command::Webhook(a) => alone(commands::webhook::run(a)),
        Command::Cache(a) => alone(commands::cache::run(a)),
        Command::Key(a) => alone(commands::key::run(a)),
        Command::Token(a) => alone(commands::token::run(a)),
        Command::Client(a) => alone(commands::sessions::run(a)),
        Command::Alias(a) => commands::alias::run(a),
        Command::Oidc(a) => alone(commands::oidc::run(a)),
        Command::Disk(a) => alone(commands::osd::run(a)),
        Command::Node(a) => alone(commands::cluster::run_for_node(a)),
        Command::Meta(a) => alone(commands::meta::run(a)),
        Command::Scrub { deep, quick, detach, data } => {
            alone(async { commands::scrub::run(deep, quick, detach, data.connect().await?).await })
        }
        Command::Admin(a) => alone(commands::admin::run(a)),
        Command::Csi(a) => alone(commands::csi::run(a)),
        Command::Bench(a) => commands::bench::run(a),
        Command::Dump(a) => commands::dump::run(a),
        Command::Generate(a) => commands::generate::run(a),
        Command::Version => {
            println!("holdfast {}", env!("BUILD_VERSION"));
            test_build::announce();
            Ok(())
        }
    }
}

/// Standard input can be read only once.
fn keep_piped_token(arguments: &[std::ffi::OsString]) -> anyhow::Result<()> {
    let is_piped = arguments.windows(2).any(|pair| pair == ["--token-file", "-"] || pair[1] == "--token-file=-");
    if is_piped && let Some((token, _)) = read_any_token(Some("-".as_ref()))? {
        // SAFETY: no other thread is there yet.
        unsafe { std::env::set_var(PIPED_TOKEN, token.encode()) };
    }
    Ok(())
}

/// Runs a client command on a runtime of its own.
fn alone<T>(command: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(command)
}

/// Logs go to stderr by default. HOLDFAST_LOG takes targets and levels as `debug` or `holdfast_fs_vfs=trace,warn`.
fn start_log() {
    let fallback =
        || Targets::new().with_default(LevelFilter::INFO).with_target("aws_", LevelFilter::OFF).with_target("openraft", LevelFilter::OFF);
    let targets = match std::env::var("HOLDFAST_LOG") {
        Ok(text) => text.parse().unwrap_or_else(|e| {
            eprintln!("holdfast: HOLDFAST_LOG is not usable ({e}); logging at info");
            fallback()
        }),
        Err(_) => fallback(),
    };
    tracing_subscriber::registry()
        .with(
            tracing_subscriber::fmt::layer()
                .with_writer(log::Writers)
                .with_ansi(false)
                .with_target(std::env::var_os("HOLDFAST_LOG").is_some()),
        )
        // s3s logs presigned URLs, and the correct signature of a request that it refuses.
        // No level hides the audit log.
        .with(targets.with_target("s3s", LevelFilter::OFF).with_target("audit", LevelFilter::INFO))
        .init();
}
