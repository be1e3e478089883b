//! Lets `bench ceiling` ask a mount about its cluster, and have the nodes measure their disks.

use crate::args::bench::Ceiling;
use anyhow::{Context, bail, ensure};
use holdfast_bench_harness::{Survey, Surveyor};
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::admin::survey::{self, SurveyHardware};
use holdfast_fs_daemon::api::MeasureDisksRequest;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub struct Processes {
    mount: PathBuf,
    rights: Rights,
}

/// How the command reaches the administration API.
enum Rights {
    /// A data directory, or the mount of a node.
    Local(PathBuf),
    Token {
        file: PathBuf,
        addresses: Vec<String>,
    },
    /// Says why it does not.
    None(&'static str),
}

impl Processes {
    /// Refuses the token of another cluster before anything runs.
    pub async fn find(args: &Ceiling, data: &Path, mount: &Path) -> anyhow::Result<Processes> {
        let is_node = !Client::by_data(data).await?.status().await?["connected"].is_boolean();
        let rights = match &args.token_file {
            Some(file) => {
                ensure!(file != Path::new("-"), "--token-file of a benchmark must name a file, and not standard input");
                let addresses = Vec::from_iter(ask(mount, false).await?.hosts.into_iter().filter_map(|host| host.address));
                ensure!(!addresses.is_empty(), "a standalone process takes no token; leave out --token-file");
                Client::by_addresses(addresses.clone(), Some(file)).await?;
                Rights::Token { file: file.clone(), addresses }
            }
            None if args.stored_speeds => Rights::None("--stored-speeds was given"),
            None if is_node => Rights::Local(data.into()),
            None => Rights::None("that needs an admin token in --token-file, or --data on a node"),
        };
        Ok(Processes { mount: mount.into(), rights })
    }
}

impl Surveyor for Processes {
    fn measure_disks(&self, step: Duration, announce: &dyn Fn()) -> anyhow::Result<()> {
        crate::alone(async {
            let mut client = match &self.rights {
                Rights::Local(data) => Client::by_data(data).await?,
                Rights::Token { file, addresses } => Client::by_addresses(addresses.clone(), Some(file)).await?,
                Rights::None(why) => bail!(*why),
            };
            announce();
            client.call(MeasureDisksRequest { step_ms: step.as_millis().try_into()? }).await.map(drop)
        })
    }

    fn survey(&self, measures_round_trips: bool) -> anyhow::Result<Survey> {
        let survey = crate::alone(ask(&self.mount, measures_round_trips))?;
        serde_json::from_value(serde_json::to_value(survey)?).context("cannot read the mount's answer")
    }
}

async fn ask(mount: &Path, measures_round_trips: bool) -> anyhow::Result<survey::Survey> {
    let (mut client, mount) = Client::by_mount(mount).await?;
    client.call(SurveyHardware { mount, measures_round_trips }).await
}
