//! `holdfast admin osd …`: the running process does it; here it is asked, and its answer shown.

mod new_place;

use super::{class_risks, status};
use crate::args::{AdminOsd, Removal, Target};
use anyhow::Context;
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api;
use holdfast_fs_daemon::for_terminal;
use holdfast_fs_daemon::node::{Osd, Status};
use holdfast_fs_daemon::settings::DiskKeyOptions;
use holdfast_fs_daemon::storage::encryption::{Encryption, Found};
use holdfast_fs_daemon::storage::ownership::trusted_path;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_base::real::device::is_block_device;
use holdfast_objstore_host::{devices, layout, pattern, unmounted, volatile};
use new_place::Prepared;
use std::path::{Path, PathBuf};

#[derive(Clone, Copy)]
enum Change {
    Add,
    Replace(u16),
    Remove(u16),
}

pub async fn run(command: AdminOsd) -> anyhow::Result<()> {
    match command {
        AdminOsd::Replace { osd, dir, format_devices: yes, dry_run, of } => {
            change(of.target()?, Change::Replace(osd), dir.as_deref(), Removal { dry_run, yes }).await
        }
        AdminOsd::Add { dir, format_devices: yes, dry_run, data } => {
            change(Target::Local(crate::args::local(data)?), Change::Add, Some(&dir), Removal { dry_run, yes }).await
        }
        AdminOsd::Remove { osd, removal, of } => change(of.target()?, Change::Remove(osd), None, removal).await,
        AdminOsd::Set { osds, class, yes, of } => {
            let mut client = of.connect().await?;
            let change = api::ListClassRisksRequest { device_class: Some(class.clone()), ..change_of(&osds) };
            class_risks::confirm(&mut client, change, "change the class", yes).await?;
            for osd in osds {
                println!("{}", client.call(api::SetOsdClassRequest { osd: osd.into(), device_class: class.clone() }).await?.message);
            }
            Ok(())
        }
        AdminOsd::Drain { osd, cancel, yes, of } => {
            let mut client = of.connect().await?;
            if !cancel {
                class_risks::confirm(&mut client, change_of(&[osd]), &format!("drain osd.{osd}"), yes).await?;
            }
            println!("{}", client.call(api::DrainOsdRequest { osd: osd.into(), cancel }).await?.message);
            Ok(())
        }
        AdminOsd::Offline { osd, lasts, of } => {
            let request = api::TakeOsdOfflineRequest { osd: osd.into(), duration_ms: lasts.as_millis() as u64 };
            println!("{}", of.connect().await?.off_the_disks().await?.call(request).await?.message);
            Ok(())
        }
        AdminOsd::Online { osd, of } => {
            println!("{}", of.connect().await?.call(api::BringOsdOnlineRequest { osd: osd.into() }).await?.message);
            Ok(())
        }
        AdminOsd::Clear { osd, of } => {
            println!("{}", of.connect().await?.call(api::ClearOsdErrorsRequest { osd: osd.into() }).await?.message);
            Ok(())
        }
        AdminOsd::Unlock { dirs, disk_key_file, disk_old_key_file } => {
            unlock(&dirs, &DiskKeyOptions { key_file: Some(disk_key_file), old_key_file: disk_old_key_file })
        }
        AdminOsd::Encrypt { dir, disk_key_file } => {
            encrypt(&layout::absolute(&dir)?, &DiskKeyOptions { key_file: Some(disk_key_file), old_key_file: None })
        }
        AdminOsd::List { data, json } => list(data.connect().await?, json).await,
    }
}

fn change_of(osds: &[u16]) -> api::ListClassRisksRequest {
    api::ListClassRisksRequest { osds: osds.iter().copied().map(u32::from).collect(), ..Default::default() }
}

fn encrypt(dir: &Path, keys: &DiskKeyOptions) -> anyhow::Result<()> {
    let encryption = Encryption::new(keys, false)?;
    trusted_path(dir)?;
    volatile::refuse_missing_device(dir)?;
    unmounted::warn(dir);
    encryption.check_new(dir)?;
    let disk = encryption.disk();
    anyhow::ensure!(!layout::is_in_use(&disk, dir), "{} is not empty; nothing was changed", dir.display());
    disk.create_data_dir(dir)?;
    match encryption.open(dir)? {
        Found::Unlocked => println!("{} is encrypted; back up the key, because losing it loses the directory", dir.display()),
        _ => println!("{} is encrypted by other means, and does not use the key", dir.display()),
    }
    Ok(())
}

fn unlock(dirs: &[PathBuf], keys: &DiskKeyOptions) -> anyhow::Result<()> {
    let encryption = Encryption::new(keys, false)?;
    let found = encryption.unlock_all(&encryption.disk(), dirs)?;
    for (dir, state) in &found {
        let state = match state {
            Found::Nothing => "is missing or unreadable",
            Found::Plain => "is not encrypted by Holdfast",
            Found::Foreign | Found::Unlocked => "is unlocked",
        };
        println!("{} {state}", dir.display());
    }
    for dir in dirs {
        let dir = layout::absolute(dir)?;
        anyhow::ensure!(found.iter().any(|(path, state)| *path == dir && *state != Found::Nothing), "{} was not unlocked", dir.display());
    }
    Ok(())
}

async fn change(cluster: Target, change: Change, dir: Option<&Path>, removal: Removal) -> anyhow::Result<()> {
    anyhow::ensure!(
        dir.is_none() || cluster.dir().is_some(),
        "a new place is a path on the OSD's node; run the command there, with --data"
    );
    let is_new = |dir: &&Path| !dir.join(layout::FILE).exists() && !is_block_device(dir);
    dir.filter(is_new).map_or(Ok(()), pattern::refuse)?;
    let mut client = cluster.connect().await?;
    // A device has a question of its own.
    let device = dir.filter(|dir| is_block_device(dir));
    let action = match change {
        Change::Add => "add an OSD".into(),
        Change::Replace(osd) => format!("replace osd.{osd}"),
        Change::Remove(osd) => format!("remove osd.{osd}"),
    };

    let has_directory = cluster.dir().is_some() && device.is_none() && !matches!(change, Change::Remove(_));
    let local = if has_directory { client.typed_status().await.ok() } else { None };
    let mut doubt = dir.zip(local.as_ref()).and_then(|(dir, status)| new_place::doubt(dir, status));
    let question = Removal { yes: removal.yes || device.is_some(), ..removal };
    if let Some(warning) = doubt.take_if(|_| !question.may_ask()) {
        eprintln!("warning: {warning}");
    }
    let risks = match change {
        Change::Remove(osd) => class_risks::for_removal(&mut client, change_of(&[osd]), &action, removal).await?,
        Change::Add | Change::Replace(_) => Vec::new(),
    };
    let losses = async || Ok(losses(change, dir, &client.typed_status().await?)?.into_iter().chain(doubt).chain(risks).collect());
    if !question.permits(&action, losses).await? {
        return Ok(());
    }

    let format = match device.filter(|_| !removal.yes) {
        Some(device) => may_format(device, &serde_json::from_value(client.cluster_status().await?)?)?,
        None => removal.yes,
    };
    let path = dir.map(absolute).transpose()?;
    let place = local.and_then(|status| directory_of(change, dir, &status));
    let prepared = place.map(|place| Prepared::new(&place, &client)).transpose()?.flatten();

    let outcome = match change {
        Change::Add => client.call(api::AddOsdRequest { path: path.unwrap_or_default(), format }).await,
        Change::Replace(osd) => client.call(api::ReplaceOsdRequest { osd: osd.into(), path, format }).await,
        Change::Remove(osd) => client.call(api::RemoveOsdRequest { osd: osd.into() }).await,
    };
    println!("{}", outcome.inspect_err(|_| prepared.iter().for_each(Prepared::undo))?.message);
    Ok(())
}

/// The data directory in which the new OSD is made.
fn directory_of(change: Change, dir: Option<&Path>, status: &Status) -> Option<PathBuf> {
    match (change, dir) {
        (_, Some(dir)) => Some(dir.into()),
        (Change::Replace(osd), None) => {
            // The process could report any path, and would become its owner. Only root can write the settings.
            let (_, dir) = new_place::directories(status).into_iter().find(|(name, _)| *name == format!("osd.{osd}"))?;
            crate::args::service::Service::of_directory(&dir).map(|_| dir)
        }
        _ => None,
    }
}

fn losses(change: Change, dir: Option<&Path>, status: &Status) -> anyhow::Result<Vec<String>> {
    let mut lines = Vec::from_iter(dir.filter(|dir| is_block_device(dir)).map(|device| format!("{} is formatted", device.display())));
    if let Change::Replace(osd) | Change::Remove(osd) = change {
        let name = format!("osd.{osd}");
        let found = status.osds.iter().find(|found| found.id == name);
        let Osd { state, path, .. } = found.with_context(|| format!("there is no {name}; see `holdfast disk list`"))?;
        let fate = match (change, dir) {
            (Change::Remove(_), _) => "leaves the cluster for good",
            (_, None) => "is erased and rebuilt from the other OSDs",
            (_, Some(_)) => "is discarded and rebuilt from the other OSDs in the new place",
        };
        lines.push(format!("{name} ({state}, in {path}) {fate}, unless the cluster refuses that as unsafe"));
    }
    Ok(lines)
}

/// Asks whether a device may be formatted, after a look at it: nobody is asked about one that will be refused. The running process looks again.
fn may_format(device: &Path, status: &Status) -> anyhow::Result<bool> {
    let real = |p: &Path| std::fs::canonicalize(p).unwrap_or_else(|_| p.to_path_buf());
    // One that the process has open can only be looked at by it.
    if !status.osds.iter().any(|osd| osd.node == status.node && real(osd.path.as_ref()) == real(device)) {
        let cluster = status.more["cluster"].as_str().and_then(|c| u128::from_str_radix(c, 16).ok());
        devices::refuse_used(&RealDisk::new(), device, cluster)?;
    }
    crate::prompt::said_yes(&[device])
}

/// The process may run in another folder than this command.
fn absolute(dir: &Path) -> anyhow::Result<String> {
    let whole = std::path::absolute(dir).with_context(|| format!("{} is not a path", dir.display()))?;
    Ok(whole.to_str().with_context(|| format!("{} is not UTF-8", dir.display()))?.to_string())
}

async fn list(mut client: Client, json: bool) -> anyhow::Result<()> {
    let status = client.cluster_status().await?;
    if json {
        println!("{}", serde_json::to_string_pretty(&status["osds"])?);
    } else {
        print!("{}", for_terminal(&status::osd_table(&serde_json::from_value::<Vec<_>>(status["osds"].clone())?, true)));
    }
    Ok(())
}
