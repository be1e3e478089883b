//! The leader's part of `holdfast key share`: it finds the folder, counts its private files, and tells when the folder is gone.
//!
//! The daemon makes the link's key, and the simulated gateway checks no signature, so no request uses a link here.

use super::files::on_mount;
use super::owners::Home;
use crate::Broken;
use crate::cluster::name;
use crate::search::files::Stop;
use crate::search::model::site_of;
use crate::search::plan::Values;
use crate::search::run::Run;
use holdfast_fs_node::Background;
use holdfast_fs_vfs::RenameArgs;

const FILES: [(&str, u32); 2] = [("open", 0o644), ("own", 0o600)];

/// The folder is then moved, or with `delete` removed. With `remake`, another folder takes its name, which must not revive the link.
pub async fn share(run: &Run, step: &Values) -> Result<(), Broken> {
    let _operator = run.operator.lock().await;
    on_mount(run, step, async |user| {
        let (site, vfs) = (site_of(user.place), user.vfs());
        let bucket = String::from_utf8_lossy(&run.primary_name(user.place).ok_or(Stop::Skipped)?).into_owned();

        let home = Home::create(user).await?;
        let directory = home.mkdir("d", if step.is("private") { 0o750 } else { 0o755 }).await?;
        for (entry, mode) in FILES {
            home.write(directory, entry, mode, 0).await?;
        }
        user.sync_names().await?;

        let path = format!("{}/d", home.path);
        let plan = async |leader: &Background| {
            let found = leader.service.find_folder(&bucket, &path).await?;
            let count = leader.service.count_private_files(&found).await?;
            Ok((found.folder, count))
        };
        let planned = run.command(site, plan).await?;
        home.require(planned.is_ok(), "Kept", &format!("a folder cannot be shared: {planned:?}"))?;
        let (folder, count) = planned.map_err(|_| Stop::Skipped)?;

        let is_right = (count.files, count.private) == (2, 1 + u64::from(step.is("private")));
        home.require(is_right || count.is_partial, "Truthful", &format!("the private files are miscounted: {count:?}"))?;
        let stays = run.query(site, |service| service.has_folder(&folder)).await?;
        home.require(stays == Ok(true), "Kept", &format!("a link ends although its folder stays: {stays:?}"))?;

        if step.is("delete") {
            for (entry, _) in FILES {
                home.call("unlink", vfs.unlink(directory, name(entry))).await?;
            }
            home.call("rmdir", vfs.rmdir(home.node, name("d"))).await?;
        } else {
            let away = RenameArgs { parent: home.node, name: name("d"), new_parent: home.node, new_name: name("moved"), flags: 0 };
            home.call("rename", vfs.rename(away)).await?;
        }
        if step.is("remake") {
            home.mkdir("d", 0o755).await?;
        }
        user.sync_names().await?;

        let stays = run.query(site, |service| service.has_folder(&folder)).await?;
        home.require(stays == Ok(false), "Truthful", &format!("a link outlives its folder: {stays:?}"))?;
        run.count("shared folders judged");
        Ok(())
    })
    .await
}
