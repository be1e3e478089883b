//! `holdfast mount`. This process serves a remote mount, and `holdfast up` serves a mount of its data directory.

use crate::args::{Mount, service};
use crate::background::Parent;
use crate::foreground::say;
use crate::signals::Signals;
use anyhow::{Context, ensure};
use clap::error::ErrorKind;
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api::Kind::Invalid;
use holdfast_fs_daemon::frontends::mount::added::{Added, MountCommand, NewMount, mount_namespace};
use holdfast_fs_daemon::process::Foreground;
use holdfast_fs_daemon::process::remote::{self, Connection, Options};
use holdfast_fs_daemon::settings::{AfterLoss, Limits};
use holdfast_fs_daemon::storage::service_record::{Paths, Record, require_filesystem};
use holdfast_fs_daemon::supervision::{self, Supervisor};
use std::path::{Path, absolute};
use std::sync::Arc;
use std::time::Duration;

/// How often a waiting command looks for the process that replaces `holdfast up`.
const RECONNECT: Duration = Duration::from_millis(200);

pub fn run(args: Mount) -> anyhow::Result<()> {
    let remote = args.remote().unwrap_or_else(|why| clap::Error::raw(ErrorKind::InvalidValue, why + "\n").exit());
    let Mount { source, mount, bucket, subdir, mut options, background, memory, metrics, log_file, outage_timeout, store, label, .. } =
        args;
    let subdir = subdir.or_else(|| remote.as_ref()?.0.subdir.clone());
    options.extend(subdir.map(|path| format!("subdir={path}")));
    options.extend(args.snapshot.map(|name| format!("snapshot={name}")));
    let cache = args.cache.options(&mut options).map_err(|why| Invalid.of(why))?;
    let disk_keys = args.disk_keys.options().map_err(|why| Invalid.of(why.into()))?;
    let (point, mut store) = (absolute(mount)?, store.options());
    let Some((source, token_file)) = remote else {
        ensure!(
            store == Default::default(),
            Invalid.because("the --store flags are for remote mounts; this one uses the settings of `holdfast up`")
        );
        ensure!(cache.is_none(), Invalid.because("--cache-dir is for remote mounts; this one uses the cache of `holdfast up`"));
        ensure!(
            disk_keys.key_file.is_none(),
            Invalid.because("--disk-key-file is for remote mounts; this one uses the key of `holdfast up`")
        );
        ensure!(
            args.supervision.after_loss == AfterLoss::Wait,
            Invalid.because("--after-loss is for remote mounts; this one follows `holdfast up`")
        );
        options.extend(args.supervision.on_loss.map(|action| format!("on_loss={action:?}")));
        options.splice(..0, args.threads.map(|count| format!("threads={count}")));
        if args.check {
            return crate::alone(check_local(Path::new(&source), &bucket, &options, &point));
        }
        crate::mount_point::warn_of_files(&point);
        crate::mount_point::protect_early(&point, [&source.clone().into()]);
        let automount = holdfast_fs_fuse::AutomountPoint::open(&point)?;
        let (point, automount_link) = automount.as_ref().map_or((point, None), |open| (open.path.clone(), Some(open.link.clone())));
        let new = NewMount { point, bucket, options, label, namespace: mount_namespace(), automount_link };
        return crate::alone(add_to_process(Path::new(&source), new, background));
    };
    crate::allocator::fit_to_budget(memory);
    args.threads.map(usize::from).into_iter().for_each(holdfast_objstore_base::real::runtime::assume_cores);
    // A background process leaves its working directory.
    store.credentials = store.credentials.map(absolute).transpose()?;
    let (limits, loss) = (Limits::new(outage_timeout.flatten(), &store), args.supervision.loss().map_err(|why| Invalid.of(why))?);
    let options = Options {
        nodes: source.nodes,
        bucket: source.bucket,
        point,
        token_file,
        options,
        memory,
        metrics,
        store,
        limits,
        loss,
        cache,
        disk_keys,
        label,
    };
    if args.check {
        return crate::alone(remote::check(options));
    }
    if supervision::is_trial() {
        crate::log::redirect(usable_log_file(log_file.as_deref()), background)?;
        crate::alone(remote::check_restart(options))?;
        return crate::supervision::pass_trial();
    }

    let paths = Paths::new(None, options.cache.iter().map(|cache| &cache.dir).chain(&log_file));
    crate::mount_point::warn_of_files(&options.point);
    crate::mount_point::protect_early(&options.point, paths.others.iter().chain(&options.token_file));
    if let Some(Err(error)) = Record::of_process().map(|record| record.write(None, &paths)) {
        tracing::warn!("{error:#}");
    }
    match crate::log::redirect(usable_log_file(log_file.as_deref()), background) {
        // The supervisor could open the file, and its loss must not end the mount.
        Err(why) if supervision::is_child() => {
            crate::log::redirect(None, background)?;
            tracing::warn!("{why:#}");
        }
        opened => opened?,
    }
    let (supervisor, parent) = crate::supervision::split(&args.supervision, background)?;
    crate::alone(serve_remote(options, supervisor, parent))
}

/// A service logs to the journal while the filesystem of its log file is absent.
fn usable_log_file(file: Option<&Path>) -> Option<&Path> {
    file.filter(|file| require_filesystem(file).inspect_err(|why| tracing::warn!("{why}")).is_ok())
}

pub fn check(args: Mount, arguments: &[std::ffi::OsString]) -> anyhow::Result<()> {
    let verdict = match args.remote() {
        Ok(Some(_)) => "the cluster accepts the token; the bucket is looked up when it is mounted",
        _ => "the running process has the bucket",
    };
    run(args)?;
    print!("{}", super::check::settings(arguments)?);
    eprintln!("the settings are valid, and {verdict}");
    Ok(())
}

async fn check_local(data: &Path, bucket: &str, options: &[String], point: &Path) -> anyhow::Result<()> {
    holdfast_fs_daemon::frontends::mount::options(options, point)?;
    holdfast_fs_daemon::process::usable_mount_point(point)?;
    let status = service::connect(data).await?.cluster_status().await?;
    let exists = status["buckets"].as_array().into_iter().flatten().any(|listed| listed["name"] == bucket);
    ensure!(exists, "there is no bucket {bucket} to mount");
    Ok(())
}

async fn serve_remote(options: Options, supervisor: Option<Arc<Supervisor>>, parent: Option<Parent>) -> anyhow::Result<()> {
    let (point, in_background) = (options.point.clone(), parent.is_some());
    let connection = Connection::open(options, supervisor, crate::notify::status).await?;
    // Until here a signal may end the process, because nothing is mounted.
    let mut signals = Signals::take()?;
    let mut mounted = connection.mount().await?;
    mounted.startup_report().iter().for_each(|line| say(line));
    let serving = async {
        parent.map_or(Ok(()), Parent::release)?;
        mounted.serve_until_restart().await
    };
    let outcome = signals.serve(serving).await;
    let stopped = signals.stop(outcome, std::slice::from_ref(&point), mounted.watch_stop(), mounted.stop()).await;
    if in_background && let Err(e) = &stopped {
        tracing::error!("{}: {e:#}", point.display());
    }
    stopped
}

async fn add_to_process(data: &Path, new: NewMount, background: bool) -> anyhow::Result<()> {
    let (mut client, point) = (service::connect(data).await?, new.point.clone());
    let supervisor = if background { None } else { client.status().await?["supervisor"]["socket"].as_str().map(String::from) };
    let mut signals = Signals::take()?;
    let added: Added = client.call(MountCommand::Add(new)).await?.context("unexpected reply")?;
    added.report.iter().for_each(|line| say(line));
    if background {
        say("ready");
        return Ok(());
    }
    let mut has_ended = false;
    signals.serve(async { wait_for_end(&mut client, data, added.id, supervisor).await.map(|()| has_ended = true) }).await?;
    if has_ended {
        return Ok(());
    }
    signals.stop(Ok(()), &[point], Default::default(), async { client.call(MountCommand::Remove(added.id)).await.map(drop) }).await
}

/// The mount keeps its id when the supervisor with this socket replaces the process.
async fn wait_for_end(client: &mut Client, data: &Path, id: u64, supervisor: Option<String>) -> anyhow::Result<()> {
    let Some(supervisor) = supervisor else { return client.call(MountCommand::Wait(id)).await.map(drop) };
    let mut pid = client.status().await?["pid"].clone();
    loop {
        let Err(error) = client.call(MountCommand::Wait(id)).await else { return Ok(()) };
        match successor(data, &supervisor).await {
            Some((next, next_pid)) if next_pid != pid => (*client, pid) = (next, next_pid),
            _ => return Err(error),
        }
    }
}

/// The supervisor's child and its process id, once it serves. `None` when the supervisor has ended.
async fn successor(data: &Path, supervisor: &str) -> Option<(Client, serde_json::Value)> {
    while holdfast_fs_daemon::supervision::is_listening(supervisor) {
        if let Ok(mut client) = Client::by_data(data).await
            && let Ok(status) = client.status().await
            && status["supervisor"]["is_ready"] == true
        {
            return Some((client, status["pid"].clone()));
        }
        tokio::time::sleep(RECONNECT).await;
    }
    None
}
