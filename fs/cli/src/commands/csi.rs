//! `holdfast csi …`: the processes of the Kubernetes driver.

use crate::args::csi::{Csi, MachineFlags, PluginFlags, check_outage_timeout};
use crate::foreground::say;
use crate::signals::Signals;
use holdfast_fs_csi::{Cluster, Plugin, bootstrap, controller, mounter, node};
use holdfast_fs_daemon::settings::cgroup;
use std::path::absolute;

/// For a mounter whose cgroup has no limit.
const MOUNTER_MEMORY: u64 = 4 << 30;

pub async fn run(command: Csi) -> anyhow::Result<()> {
    let (mut signals, ready) = (Signals::take()?, || say("ready"));
    match command {
        Csi::Controller { plugin, prefix, keep_deleted } => {
            let (plugin, cluster) = settings(plugin);
            let options = controller::Options { prefix, keep_deleted, check_outage_timeout };
            until_signal(signals, controller::serve(plugin, cluster, options, ready)).await
        }
        Csi::Node { plugin, node_id, machine: MachineFlags { state, max_volumes } } => {
            let (plugin, cluster) = settings(plugin);
            let options = node::Options { plugin, cluster, node_id, state: absolute(state)?, volumes_max: max_volumes };
            until_signal(signals, node::serve(options, ready)).await
        }
        Csi::Mounter { machine: MachineFlags { state, max_volumes }, memory, cache_dir, cache_size } => {
            let memory = memory.or_else(cgroup::memory_budget).unwrap_or(MOUNTER_MEMORY);
            let options = mounter::Options { state: absolute(state)?, memory, volumes_max: max_volumes, cache: cache_dir.zip(cache_size) };
            mounter::serve(options, ready, signals.any()).await
        }
        Csi::PublishTokens { data, join_secret, driver_secret, mounts_secret, prefix, nodes } => {
            let driver = driver_secret.map(|secret| bootstrap::Driver { secret, mounts_secret, prefix });
            until_signal(signals, bootstrap::Publisher { data, join_secret, driver, nodes }.run()).await
        }
        Csi::FetchZone { data, machine, label, output } => tokio::select! {
            fetched = bootstrap::fetch_zone(&machine, &label, &output, &data) => fetched,
            () = signals.any() => anyhow::bail!("interrupted before the zone was read"),
        },
        Csi::FetchToken { data, join_secret, output, may_found } => tokio::select! {
            fetched = bootstrap::fetch_join_token(&join_secret, &output, &data, may_found) => fetched,
            // Success without a file would let the pod found a cluster.
            () = signals.any() => anyhow::bail!("interrupted before the token was read"),
        },
    }
}

fn settings(PluginFlags { endpoint, cluster, token_file, driver_name }: PluginFlags) -> (Plugin, Cluster) {
    (Plugin { socket: endpoint, name: driver_name, version: env!("BUILD_VERSION").into() }, Cluster { addresses: cluster, token_file })
}

/// Calls in flight are dropped. Their callers repeat them.
async fn until_signal(mut signals: Signals, serving: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    tokio::select! {
        ended = serving => ended,
        () = signals.any() => Ok(()),
    }
}
