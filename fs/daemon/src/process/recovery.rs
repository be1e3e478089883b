//! `up --recover`: turns an empty directory into that of a single process, from the newest recovery root. An ordinary startup follows.
//!
//! A recovery writes nothing to the store. The directory counts as half formatted until it is complete.

use super::startup;
use crate::node::LocalNode;
use crate::settings::{Options, secrets};
use crate::storage::encryption::Encryption;
use crate::storage::recovery::{Objects, Secrets};
use crate::storage::rotation::KeyFile;
use crate::storage::{self, files, format, migrate, offline, sealing, store};
use anyhow::{Context, Error, bail, ensure};
use futures::executor::block_on;
use holdfast_fs_node::History;
use holdfast_meta_server::image::{ImageId, RecoveryRoot, RecoveryStore, RestoreError};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::date;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_base::real::{self, RealClock, RealDisk};
use holdfast_objstore_base::text::shell_word;
use holdfast_objstore_client::external::External;
use holdfast_objstore_host::layout::{self, Layout};
use holdfast_objstore_host::{pattern, room, unmounted};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// An unreachable store delays a shutdown by this much. The local metadata is complete without the root.
const LAST_ROOT_TIMEOUT: Duration = Duration::from_secs(15);
/// A running cluster rewrites the store's history about every five seconds.
const SILENCE: Duration = Duration::from_secs(12);

pub(super) struct Plan {
    disk: RealDisk,
    layout: Layout,
    objects: Objects,
    root: RecoveryRoot,
}

impl Plan {
    /// `None` without `--recover`, and if the directory has a cluster already. Writes nothing. Blocks.
    pub fn examine(options: &Options, encryption: &Arc<Encryption>, key_file: Option<&KeyFile>) -> anyhow::Result<Option<Plan>> {
        if !options.recover {
            return Ok(None);
        }

        let joins = options.network.as_ref().is_some_and(|network| !network.join.is_empty());
        ensure!(!joins, "--recover starts the first node, and cannot be used with --join; nothing was changed");
        ensure!(
            options.etcd.client()?.is_none(),
            "--recover creates local metadata. Remove --etcd, or remove --recover if etcd has survived; nothing was changed"
        );

        let disk = encryption.disk();
        startup::unlock(options, encryption, &disk)?;
        let mut layout = layout::examine(&disk, &options.dirs, None, options.code, storage::random_u128())?;

        if !layout.fresh {
            tracing::warn!("--recover has no effect, because {} already holds a cluster", layout.home().display());
            return Ok(None);
        }
        pattern::refuse(layout.home())?;
        unmounted::warn(layout.home());
        encryption.check_layout(&layout)?;

        let plan = store::Plan::open(&options.store, None, options.memory, options.limits)?.context("--recover needs --store")?;
        let objects = Objects { store: plan.store.clone(), local: None };
        let Some(id) = newest(&objects)? else {
            bail!("{objects:?} has no recovery root, which a replica writes after each sync; check --store; nothing was changed");
        };
        let root = block_on(RecoveryRoot::read(&objects, id)).map_err(Error::msg).with_context(|| advice(id))?;

        layout.cluster = u128::from_be_bytes(root.cluster);
        plan.require(layout.cluster)?;
        let level = FormatLevel(root.format_level);
        ensure!(level <= FormatLevel::NEWEST, "{objects:?} was written by a newer Holdfast; upgrade; nothing was changed");

        if let Some(key_file) = key_file {
            key_file.check_cluster(layout.cluster)?;
            key_file.is_new(files::decode::<Secrets>(&root.secrets).ok().and_then(|secrets| secrets.sealing).as_ref())?;
        }

        layout.backends.store = options.store.location.as_ref().map(ToString::to_string);
        layout.assign_osd_ids(&[]);
        layout.start_at_level(migrate::level_after_recovery(level));
        room::refuse_small(&layout, &disk)?;
        Ok(Some(Plan { disk, layout, objects, root }))
    }

    pub fn describe(&self) -> String {
        format!("the metadata of {} from {:?}", date::iso(self.root.wall_ns), self.objects)
    }

    /// Refuses a store whose cluster is still running. That cluster would find the recovery in the store's history, and exit. Blocks.
    fn require_silence(&self) -> anyhow::Result<()> {
        let age = Duration::from_nanos(RealClock.wall_ns().saturating_sub(self.root.wall_ns));
        let silence = SILENCE.max(migrate::pause_after_recovery_root(FormatLevel(self.root.format_level)).saturating_sub(age));

        tracing::info!("watching {:?} for {} s, to see that its cluster has stopped", self.objects, silence.as_secs());
        let history = || block_on(self.objects.store.history()).map_err(Error::msg);
        let first = history()?;
        let started = Instant::now();
        while started.elapsed() < silence {
            std::thread::sleep(Duration::from_secs(1));
            ensure!(
                history()? == first && newest(&self.objects)? == Some(self.root.id),
                "the cluster of {:?} is still running; stop all of its nodes first; nothing was changed",
                self.objects
            );
        }
        Ok(())
    }

    /// Returns the lines that tell the operator what happened. Blocks.
    pub fn run(self) -> anyhow::Result<Vec<String>> {
        self.require_silence()?;

        tracing::info!("recovering {}", self.describe());
        let mut report = vec![format!("recovered {}; later changes are lost", self.describe())];
        let Plan { disk, mut layout, objects, root } = self;

        let Secrets { keys, sealing } = if root.secrets.is_empty() {
            report.push("the store is not encrypted, so it has no secrets: create the S3 keys again".into());
            Secrets { keys: secrets::root_key()?.unwrap_or_else(format::new_keys), sealing: None }
        } else {
            files::decode(&root.secrets)?
        };

        // An earlier recovery may have run with a clock that was ahead.
        let history = block_on(objects.store.history()).map_err(Error::msg)?;
        let above = history.and_then(|bytes| History::incarnation_in(&bytes)).unwrap_or(0);

        let _locks = startup::lock(&mut layout, &disk)?;
        let home = layout.home().to_path_buf();
        ensure!(!disk.exists(&home.join(layout::FILE)), "{} has just been formatted by another process", home.display());

        let restore = |layout: &Layout| {
            let (dir, log) = (layout.meta_dir(), offline::log_config(layout, &disk)?);
            let restored = real::runtime::block_on(root.restore(&objects, Arc::new(disk.clone()), &dir, above, Arc::new(RealClock), log))?;
            ensure!(newest(&objects)? == Some(root.id), "another process is still writing to {objects:?}; stop it first");
            match restored {
                Err(error @ (RestoreError::Image(_) | RestoreError::Unsound(_))) => return Err(Error::new(error).context(advice(root.id))),
                restored => restored?,
            };
            sealing.iter().try_for_each(|key| sealing::store(layout, &disk, key))
        };

        format::format_with(&mut layout, &disk, &keys, restore)
            .with_context(|| format!("the recovery failed; the store is unchanged; empty {} before the next attempt", home.display()))?;
        report.push(format!("credentials: {} (profile default)", layout.credentials().display()));
        report.push(format!("unreferenced data is kept until you run `holdfast meta confirm --data {}`", shell_word(&home)));
        Ok(report)
    }
}

/// Renews the recovery root at a graceful shutdown, after the frontends have drained.
pub(super) async fn store_last_root(node: &LocalNode) {
    if node.storage.layout.backends.store.is_none() || node.mode.leading().is_err() {
        return;
    }
    let renewal = node.with_service(|service| async move { service.renew_recovery_root().await });
    let why = match tokio::time::timeout(LAST_ROOT_TIMEOUT, renewal).await {
        Ok(Ok(Ok(()))) => return,
        Ok(Ok(Err(error))) => error.to_string(),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "the store has not answered in time".into(),
    };
    tracing::warn!("the last changes of the metadata were not copied to the store: {why}");
}

fn newest(objects: &Objects) -> anyhow::Result<Option<ImageId>> {
    let names = block_on(objects.list()).map_err(Error::msg)?;
    Ok(ImageId::roots_among(&names).max())
}

fn advice(id: ImageId) -> String {
    format!("cannot use the newest recovery root (if it is damaged, move the object recovery/{} away to use the previous one)", id.root())
}
