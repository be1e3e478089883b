//! `holdfast up`: looks at everything, then locks, formats or recovers, serves until a signal, and ends in order.
//!
//! What always holds: nothing is written before everything that can be refused has been looked at.

use crate::args::{Network, Up};
use crate::prompt::{self, Asking};
use crate::signals::Signals;
use holdfast_fs_daemon::settings::{Limits, NetworkOptions, NewBuckets, Options};
use holdfast_fs_daemon::storage::service_record::{Paths, Record};
use holdfast_fs_daemon::{process, storage, supervision};
use std::os::unix::process::CommandExt;

/// Set in the environment of a start that follows one that had to give up the metadata's state: there is no third.
const AGAIN: &str = "HOLDFAST_STARTED_AGAIN";

pub fn run(args: Up) -> anyhow::Result<()> {
    if supervision::is_trial() {
        process::check_restart(&options(args, Asking::Never)?)?;
        return crate::supervision::pass_trial();
    }
    args.mount.iter().for_each(|point| crate::mount_point::warn_of_files(point));
    // A service that lacks disks may be refused until they come. Other startups protect the point after their checks.
    let dirs = Paths::new(args.meta.iter().chain(&args.dirs), None).directories;
    if Record::of_process().is_some_and(|record| record.absent_disks(&dirs).is_some()) {
        args.mount.iter().for_each(|point| crate::mount_point::protect_early(point, &dirs));
    }
    let (supervisor, _) = crate::supervision::split(&args.supervision, false)?;
    raise_open_files();
    crate::allocator::fit_to_budget(args.memory);
    args.threads.map(usize::from).into_iter().for_each(holdfast_objstore_base::real::runtime::assume_cores);
    let format_devices = args.format_devices;
    match process::up::<Signals>(options(args, Asking::AtStartup)?, supervisor.clone(), |layout| prompt::ask(layout, format_devices)) {
        Err(e) if e.is::<storage::Again>() && std::env::var_os(AGAIN).is_none() => {
            tracing::error!("{e:#}");
            supervisor.iter().for_each(|link| link.keep_across_exec());
            Err(once_again(&[(AGAIN, "1")]))
        }
        Err(e) if e.is::<storage::SpaceReturned>() => {
            tracing::info!("{e}");
            supervisor.iter().for_each(|link| link.keep_across_exec());
            Err(once_again(&[]))
        }
        ended => ended,
    }
}

pub fn check(args: Up, arguments: &[std::ffi::OsString]) -> anyhow::Result<()> {
    // The settings are printed only if they are valid, because a refused one may hold a secret.
    let verdict = process::check_as_service(&options(args, Asking::Never)?)?;
    print!("{}", super::check::settings(arguments)?);
    eprintln!("{verdict}");
    Ok(())
}

/// Starts the same program in this process, with nothing left of this run; returns only when that fails.
fn once_again(variables: &[(&str, &str)]) -> anyhow::Error {
    let mut args = std::env::args_os();
    let mut program = std::process::Command::new("/proc/self/exe");
    program.arg0(args.next().unwrap_or_default()).args(args).envs(variables.iter().copied());
    anyhow::Error::from(program.exec()).context("the automatic restart failed; start holdfast again")
}

pub(super) fn options(mut args: Up, asking: Asking) -> anyhow::Result<Options> {
    let cache = args.cache.options(&mut args.options)?;
    // Compose passes a variable without a value as an empty one.
    let names = args.create_bucket.iter().flat_map(|names| names.split_whitespace()).map(String::from).collect();
    let new_buckets = NewBuckets { names, nodes: args.create_bucket_nodes };
    let Up { dirs, meta, osds, code, mount, bucket, options, s3, memory, capacity, accept_stale, metrics, network, store, etcd, .. } = args;
    let (roles, store) = (network.roles(), store.options());
    let Network { listen, init, join, token_file, advertise, host, zone, lease, linger, .. } = network;
    let network = listen.map(|listen| NetworkOptions { listen, init, join, token_file, advertise, host, zone, roles, lease, linger });
    Ok(Options {
        dirs,
        meta,
        osds,
        code,
        mount,
        bucket,
        new_buckets,
        options,
        s3,
        gateway: args.gateway.options(asking)?,
        memory,
        capacity,
        meta_cache: args.meta_cache,
        recover: args.recover,
        accept_stale,
        rotate_to: args.rotate_to.map(std::path::absolute).transpose()?,
        metrics,
        network,
        limits: Limits::new(args.outage_timeout.flatten(), &store),
        loss: args.supervision.loss()?,
        store,
        etcd: etcd.options(),
        backups: args.backups.options(asking)?,
        cache,
        disk_keys: args.disk_keys.options()?,
    })
}

/// Each segment of a log is an open file: the soft limit goes up to the hard one.
fn raise_open_files() {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: both calls only read or write the structure given.
    let raised = unsafe {
        libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit) == 0 && {
            limit.rlim_cur = limit.rlim_max;
            libc::setrlimit(libc::RLIMIT_NOFILE, &limit) == 0
        }
    };
    if !raised {
        tracing::warn!("cannot raise the open file limit: {}", std::io::Error::last_os_error());
    }
}
