//! `holdfast admin meta …`: backup, restore and check of the metadata.
//!
//! What always holds: nothing of a cluster is changed before the whole backup was read and its operator agreed.

use super::setup::account::Account;
use super::snapshot::time;
use crate::args::duration::{Period, in_words};
use crate::args::service::{Service, Unit};
use crate::args::{AdminMeta, Removal, Target};
use crate::output::{human, when};
use crate::prompt::Asking;
use crate::table::print_json;
use anyhow::{Context, ensure};
use holdfast_fs_daemon::admin::backups::{self, Written, cluster_file};
use holdfast_fs_daemon::admin::client::{Client, data_directory};
use holdfast_fs_daemon::admin::on_mount::{MountEntry, refuse_backup_into};
use holdfast_fs_daemon::api;
use holdfast_fs_daemon::for_terminal;
use holdfast_fs_daemon::node::Status;
use holdfast_fs_daemon::settings::DiskKeyOptions;
use holdfast_fs_daemon::storage::backup::{Backup, Source};
use holdfast_fs_daemon::storage::encryption::Encryption;
use holdfast_fs_daemon::storage::offline::{Run, check_stopped, log_config, refuse_beside_voters, stopped_for};
use holdfast_fs_daemon::storage::ownership::trusted_path;
use holdfast_fs_daemon::storage::{files, snapshots};
use holdfast_meta_server::image::{self, BackupHold};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::real::{self, RealClock, RealDisk};
use holdfast_objstore_base::text::shell_word;
use holdfast_objstore_host::layout::{self, State};
use holdfast_objstore_host::volatile::refuse_missing_device;
use holdfast_objstore_host::{credentials, unmounted};
use holdfast_objstore_proto::cluster::ClusterMap;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub async fn run(command: AdminMeta) -> anyhow::Result<()> {
    match command {
        AdminMeta::Backup { file, keep, removal, of } => backup(&file, keep, removal, of.target()?).await,
        AdminMeta::Holds { data, json } => holds(data.connect().await?, json).await,
        AdminMeta::Release { ids, all, removal, of } => release(ids, all, removal, of.connect().await?).await,
        AdminMeta::Snapshot { data } => snapshot(data.connect().await?).await,
        AdminMeta::Check { data, json } => check(data.target()?, json).await,
        AdminMeta::Confirm { force, removal, data } => confirm(data.connect().await?, force, removal).await,
        AdminMeta::Restore { file, data, yes, dry_run, disk_keys } => {
            let data = crate::args::local(data)?;
            let is_stdin = file == Path::new("-");
            ensure!(!is_stdin || !std::io::stdin().is_terminal(), "a backup is binary; redirect the standard input, or pass a file name");
            ensure!(!is_stdin || yes || dry_run, "the standard input has the backup, so pass --dry-run or --yes; nothing was changed");
            if dry_run && let Ok(client) = Client::by_data(&data).await {
                return report_losses(file, &data_directory(&data), client).await;
            }
            let keys = disk_keys.options()?;
            // Its work blocks, and brings its own runtime.
            tokio::task::spawn_blocking(move || restore(&file, &data_directory(&data), &keys, yes, dry_run)).await?
        }
    }
}

async fn backup(file: &Path, keep: Option<Period>, removal: Removal, cluster: Target) -> anyhow::Result<()> {
    if file == Path::new("-") {
        return backup_to_stdout(keep, removal, cluster).await;
    }
    refuse_missing_device(file)?;
    unmounted::warn(file);
    // A link is followed, and what is no file is not replaced by one.
    let file = &Some(trusted_path(file)?).filter(|real| real.exists()).unwrap_or_else(|| file.to_path_buf());
    ensure!(!file.exists() || file.is_file(), "{} is not a regular file; pass a file name for the backup", file.display());
    let mut client = cluster.connect().await?;
    let dir = std::path::absolute(file)?.parent().map(Path::to_path_buf).unwrap_or_default();
    if MountEntry::over(&dir).is_some() {
        refuse_backup_into(&dir, &client.cluster_id().await?).await?;
    }
    let keep = keep.map(|keep| Asking::only_if(!removal.yes).duration("--keep", keep)).transpose()?;
    if let Some(keep) = keep.filter(|keep| !keep.is_zero()) {
        eprintln!("the backup's data is to be held for {}", in_words(keep));
    }
    let losses = async || Ok(Vec::from_iter(file.exists().then(|| format!("the existing file {} is replaced", file.display()))));
    if !removal.permits("overwrite it", losses).await? {
        return Ok(());
    }
    let written = backups::write(file, keep, &mut client, show_progress).await;
    progress(None);
    println!("{}: {}", file.display(), describe_backup(written?, keep));
    if let Some(data) = cluster.dir()
        && backups::copy_cluster_file(&data_directory(data), file)?
    {
        println!("{}: the cluster file, which lists the devices; keep it with the backup", cluster_file(file).display());
    }
    Ok(())
}

async fn backup_to_stdout(keep: Option<Period>, removal: Removal, cluster: Target) -> anyhow::Result<()> {
    ensure!(!std::io::stdout().is_terminal(), "a backup is binary; redirect the standard output, or pass a file name");
    let mut client = cluster.connect().await?;
    let status = client.cluster_status().await?;
    if let Ok(redirected) = std::fs::read_link("/proc/self/fd/1")
        && redirected.is_absolute()
    {
        refuse_backup_into(&redirected, status["cluster"].as_str().unwrap_or_default()).await?;
    }
    let keep = keep.map(|keep| Asking::only_if(!removal.yes).duration("--keep", keep)).transpose()?;
    if removal.dry_run {
        eprintln!("{}", crate::prompt::DRY_RUN_ENDED);
        return Ok(());
    }
    if let Err(e) = super::token::make_output_private() {
        tracing::warn!("other users may be able to read the backup: {e}");
    }
    let out = std::os::fd::AsFd::as_fd(&std::io::stdout()).try_clone_to_owned()?.into();
    let written = backups::stream(out, keep, &mut client, show_progress).await;
    progress(None);
    eprintln!("{}", describe_backup(written?, keep));
    let Some(data) = cluster.dir().map(data_directory) else { return Ok(()) };
    if layout::read(&RealDisk::new(), &data).ok().flatten().is_some_and(|file| file.osds.iter().any(|osd| osd.device.is_some())) {
        eprintln!("keep a copy of {} with the backup, because it lists the devices", data.join(layout::FILE).display());
    }
    Ok(())
}

fn show_progress(done: &Written) {
    progress(Some(format!("{} records, {} MiB", done.rows, done.bytes >> 20)));
}

fn describe_backup(Written { about, rows, bytes }: Written, keep: Option<std::time::Duration>) -> String {
    let hold = match (about.expires_ns, keep) {
        (None, None) => "the cluster does not hold its data; that needs a healthy cluster".into(),
        (None, Some(_)) => "the cluster does not hold its data".into(),
        (Some(end), None) => format!("hold {} keeps its data until {}, unless space gets short", about.hold(), time(end)),
        (Some(end), Some(_)) => format!("hold {} keeps its data until {}", about.hold(), time(end)),
    };
    let taken = when(about.wall_ns);
    format!("{rows} records, {bytes} bytes, up to command {}, {taken}\n{hold}", about.applied)
}

async fn list_holds(client: &mut Client) -> anyhow::Result<Vec<api::BackupHold>> {
    Ok(client.call(api::ListHoldsRequest {}).await?.holds)
}

async fn holds(mut client: Client, as_json: bool) -> anyhow::Result<()> {
    let holds = list_holds(&mut client).await?;
    if as_json {
        return print_json(&holds);
    }
    let row = |hold: api::BackupHold| {
        let notes = [(hold.gives_way, "ends when space is short"), (!hold.complete, "incomplete")];
        let notes: Vec<&str> = notes.into_iter().filter_map(|(applies, note)| applies.then_some(note)).collect();
        let (bytes, file) = (human(hold.held_bytes), crate::table::or_dash(hold.file));
        vec![hold.id.to_string(), time(hold.created_ns), time(hold.expires_ns), bytes, file, notes.join(", ")]
    };
    print!("{}", crate::table::render(&["ID", "TAKEN", "EXPIRES", ">HOLDS", "FILE", "NOTES"], holds.into_iter().map(row)));
    Ok(())
}

async fn release(mut ids: Vec<u64>, all: bool, removal: Removal, mut client: Client) -> anyhow::Result<()> {
    if all {
        ids.extend(list_holds(&mut client).await?.iter().map(|hold| hold.id));
    }
    if !removal.permits("release", async || release_losses(&list_holds(&mut client).await?, &ids)).await? {
        return Ok(());
    }
    for id in ids {
        client.call(api::ReleaseHoldRequest { hold: id }).await.with_context(|| format!("hold {id}"))?;
        println!("released hold {id}");
    }
    Ok(())
}

fn release_losses(holds: &[api::BackupHold], ids: &[u64]) -> anyhow::Result<Vec<String>> {
    let loss = |id: &u64| {
        let hold = holds.iter().find(|hold| hold.id == *id);
        let hold = hold.with_context(|| format!("there is no hold {id}; see `holdfast meta holds`"))?;
        let (taken, held) = (time(hold.created_ns), human(hold.held_bytes));
        Ok(format!("hold {id} ({held}) ends: the backup of {taken} then restores only what has not changed or moved since"))
    };
    ids.iter().map(loss).collect()
}

const NOT_HELD: &str = "files deleted or overwritten since the backup reappear and may be unreadable, as may files whose data was moved, packed \
                        or compacted; check `holdfast admin unreadable` before you confirm";

/// A dry run against a running cluster, which knows whether the hold still exists.
async fn report_losses(file: PathBuf, data: &Path, mut client: Client) -> anyhow::Result<()> {
    let dir = data.to_path_buf();
    let backup = tokio::task::spawn_blocking(move || Backup::read(&Source::new(&file, &dir)?)).await??;
    let Backup { head, rows, hold, .. } = &backup;
    let status = client.cluster_status().await?;
    ensure!(status["cluster"] == format!("{:032x}", u128::from_be_bytes(head.cluster)), "this is a backup of another cluster");
    println!("the backup: {rows} records, up to command {}, {}", head.applied, when(head.wall_ns));
    let lost = serde_json::from_value::<Status>(status)?.metadata.applied.saturating_sub(head.applied);
    super::restore_losses::print(client.call(api::ListChangesRequest { since_ns: head.wall_ns }).await, lost, 0);
    let holds = if hold.is_some() { list_holds(&mut client).await? } else { Vec::new() };
    let is_listed = |hold: &BackupHold| holds.iter().any(|held| held.id == hold.id && held.created_ns == hold.created);
    match hold.filter(is_listed) {
        Some(hold) => println!("the cluster holds all data of the backup until {}", time(hold.expires)),
        None => println!("{NOT_HELD}"),
    }
    list_rights("the restore", &backup, files::read(&RealDisk::new(), &data.join(files::MAP)).ok());
    Ok(())
}

/// A line that is written over, for people; nothing where nobody looks.
fn progress(line: Option<String>) {
    if std::io::stderr().is_terminal() {
        eprint!("\r\x1b[K{}", line.unwrap_or_default());
    }
}

/// A folder that is new and empty gets the cluster file that was kept with the backup.
fn bring_back(kept: &Path, data: &Path, disk: &RealDisk) -> anyhow::Result<()> {
    let empty = !disk.exists(data) || disk.list(data)?.iter().all(|n| n == "lost+found");
    let Some(bytes) = disk.read_small(kept)?.filter(|_| empty) else { return Ok(()) };
    layout::decode(&bytes, kept)?;
    refuse_missing_device(data)?;
    unmounted::warn(data);
    let real = trusted_path(data)?;
    if nix::unistd::geteuid().is_root() && Service::of_directory(data).is_some_and(|service| service.unit == Unit::Node) {
        Account::of_service(false)?.take_directory(&real)?;
    }
    disk.create_data_dir(data)?;
    disk.write_small(&data.join(layout::FILE), &bytes, 0o644)?;
    println!("{} is new: its device list is taken from {}", data.display(), kept.display());
    Ok(())
}

async fn check(cluster: Target, as_json: bool) -> anyhow::Result<()> {
    let report = match (cluster.connect().await, cluster.dir().map(data_directory)) {
        (Err(_), Some(data)) => tokio::task::spawn_blocking(move || check_stopped(&data)).await??,
        (client, _) => client?.call(api::CheckMetadataRequest {}).await?,
    };
    let complaints = &report.complaints;
    if as_json {
        print_json(&report)?;
    } else {
        complaints.iter().for_each(|c| println!("{}", for_terminal(c)));
        println!(
            "checked up to command {}: {}",
            report.applied,
            if complaints.is_empty() { "sound".into() } else { format!("{} complaints", complaints.len()) }
        );
    }
    ensure!(complaints.is_empty(), "the metadata check found errors");
    Ok(())
}

/// Without a key, the command relies on `holdfast disk unlock`.
fn unlocked_disk(file: &Path, data: &Path, keys: &DiskKeyOptions) -> anyhow::Result<RealDisk> {
    let file = layout::absolute(file)?;
    let backups = file.parent().unwrap_or(&file);
    if keys.key_file.is_none() {
        ensure!(!real::fscrypt::is_locked(backups), "{} is encrypted and locked; pass its key with --disk-key-file", backups.display());
        return Ok(RealDisk::new());
    }
    let encryption = Encryption::new(keys, false)?;
    let disk = encryption.disk();
    encryption.unlock_all(&disk, &[data.into()])?;
    if real::fscrypt::is_locked(backups) {
        encryption.open(backups)?;
    }
    Ok(disk)
}

fn restore(file: &Path, data: &Path, keys: &DiskKeyOptions, yes: bool, dry_run: bool) -> anyhow::Result<()> {
    let disk = unlocked_disk(file, data, keys)?;
    let source = Source::new(file, data)?;
    let backup = Backup::read(&source)?;
    let Backup { head, rows, hold, .. } = &backup;
    if !dry_run {
        bring_back(&cluster_file(file), data, &disk)?;
    }
    let (mut layout, _locks) = stopped_for(if dry_run { Run::Dry } else { Run::Real }, data, &disk)?;
    let cluster = layout.cluster.to_be_bytes();
    ensure!(head.cluster == cluster, "{} is a backup of another cluster; nothing was changed", source.name());
    if let Some(prefix) = &layout.backends.etcd {
        println!("the backup: {rows} records, up to command {}, {}", head.applied, when(head.wall_ns));
        if dry_run {
            println!("lost by the restore: nothing, because the next startup applies all later changes from etcd");
            list_rights("discarding those changes", &backup, files::load_map(&layout, &disk));
            return Ok(());
        }
        crate::prompt::confirm("restore", yes)?;
        image::restore_cache(&disk, &layout.meta_dir(), source.open()?)?;
        println!("restored the local metadata; etcd is unchanged, and the next startup applies all later changes from it");
        println!("to discard those changes, stop all nodes, delete the keys below {prefix}/ and start this node with --accept-stale");
        list_rights("discarding them", &backup, files::load_map(&layout, &disk));
        return Ok(());
    }
    let (log, dir) = (log_config(&layout, &disk)?, layout.meta_dir());
    if !dry_run {
        refuse_beside_voters(&layout, &disk)?;
    }
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let (look, at, config) = (shared.clone(), dir.clone(), log.clone());
    let found = real::runtime::block_on(async move { image::newest(&look, &at, cluster, &config).await })?;
    println!("the backup: {rows} records, up to command {}, {}", head.applied, when(head.wall_ns));
    match found.log {
        Some((index, now)) => println!("current metadata: up to command {index}, {}", when(u64::try_from(now).unwrap_or(0))),
        None => println!("current metadata: no part of the metadata log can be read"),
    }
    match layout.lost_home() {
        Some(lost) => {
            println!("{} held the metadata but is missing or empty; restoring to {} instead", lost.display(), layout.home().display())
        }
        None => found.faults.iter().for_each(|f| println!("  {}", for_terminal(f))),
    }
    match found.log {
        Some((index, _)) => {
            // Blocking reads would wait for ever on this thread, whose ring nothing polls now.
            let examined = std::thread::scope(|scope| scope.spawn(|| image::changes_in_database(&disk, &dir, head.wall_ns)).join());
            let examined = examined.map_or_else(|_| Err(anyhow::anyhow!("the database is damaged")), |examined| Ok(examined?));
            let unexamined = examined.as_ref().map_or(0, |(applied, _)| index.saturating_sub(head.applied.max(*applied)));
            let changes = examined.map(|(_, changes)| changes.into());
            super::restore_losses::print(changes, index.saturating_sub(head.applied), unexamined);
        }
        None => println!("lost by the restore: everything after the backup"),
    }
    match hold.filter(|hold| hold.expires.unsigned_abs() > RealClock.wall_ns()) {
        Some(hold) => println!(
            "the backup's data is held until {}, unless the hold was ended early; check `holdfast admin unreadable` before you confirm",
            time(hold.expires)
        ),
        None => println!("{NOT_HELD}"),
    }
    list_rights("the restore", &backup, files::load_map(&layout, &disk));
    if layout.member.is_some() {
        println!("this node becomes the only voter: keep the other voters stopped until it is ready");
    }
    if dry_run {
        return Ok(());
    }
    crate::prompt::confirm("restore", yes)?;
    if !yes {
        // A voter may have started while the operator read the question.
        refuse_beside_voters(&layout, &disk)?;
    }
    let image = source.open()?;
    if layout.lost_home().is_some() {
        // First: what the old folder has by the time it is back must not count.
        layout.found_home();
        layout.write(&disk, State::Ready)?;
    } else if layout.places.iter().any(|p| p.device.is_some()) {
        // The same of a folder that was lost and is found again: the OSDs hear of this one by the next start.
        layout.supersede();
        layout.write(&disk, State::Ready)?;
    }
    // The clock may have been wrong at a former restore, or be wrong now.
    let above = snapshots::read(&layout, &disk).iter().map(|root| root.incarnation).max().unwrap_or(0);
    let done = real::runtime::block_on(async move {
        image::restore(shared, &dir, cluster, above, image, Arc::new(RealClock), log, |rows| progress(Some(format!("{rows} records"))))
            .await
    })??;
    progress(None);
    // What they tell of is another history.
    snapshots::forget(&layout, &disk);
    let folders: Vec<&Path> = layout.dirs.iter().map(PathBuf::as_path).filter(|d| !layout.is_foreign(&disk, d)).collect();
    if !disk.exists(&layout.credentials()) && credentials::find(&disk, &layout.credentials(), &folders).is_err() {
        let mut random = [0; 60];
        real::random_bytes(&mut random);
        credentials::store(&disk, &layout.credentials(), &credentials::generate(random))?;
        println!("the credentials were missing: new ones are in {}", layout.credentials().display());
    }
    println!("restored {} records up to command {}, incarnation {}", done.rows, done.applied, done.incarnation);
    println!("unreferenced data is kept until you run `holdfast meta confirm --data {}`", shell_word(data));
    Ok(())
}

/// `known` is the cluster map of this node.
fn list_rights(action: &str, backup: &Backup, known: Option<ClusterMap>) {
    let rights = backup.rights(known.as_ref(), RealClock.wall_ns());
    if !rights.is_empty() {
        println!("{action} puts these rights in force, even those that were removed after the backup:");
        rights.iter().for_each(|right| println!("  {}", crate::table::printable(right)));
        println!("remove the unwanted ones before clients can connect; for a key, run `holdfast key delete KEY`");
    }
    println!("{action} also undoes later changes of file owners, modes and ACLs, of Deny statements, object locks and quotas");
}

async fn snapshot(mut client: Client) -> anyhow::Result<()> {
    let made = client.call(api::SnapshotMetadataRequest {}).await?;
    println!("snapshot {}: up to command {}, {} images, {} bytes", made.number, made.applied, made.images, made.bytes);
    Ok(())
}

async fn confirm(mut client: Client, force: bool, removal: Removal) -> anyhow::Result<()> {
    let loss = "after a restore or recovery, all data that the metadata does not reference is permanently deleted, \
                including the files written after the backup";
    if !removal.permits("confirm", async || Ok(vec![loss.into()])).await? {
        return Ok(());
    }
    let said = client.call(api::ConfirmMetadataRequest { force }).await?;
    println!(
        "{}",
        match said.was_open {
            false => "there was nothing to confirm",
            true => "confirmed: data that the metadata does not reference will be permanently deleted",
        }
    );
    if let missing @ 1.. = said.missing_stripes {
        println!("{missing} stripes were not found; see `holdfast admin unreadable`. An OSD that `status` lists may still bring them back");
    }
    Ok(())
}
