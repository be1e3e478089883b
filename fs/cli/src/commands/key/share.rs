//! `holdfast key share`: prints a link that opens one folder in a browser.

use super::protect_output;
use crate::args::ShareFolder;
use crate::table::{print_json, printable};
use crate::{bucket_path, prompt};
use anyhow::{Context, anyhow, ensure};
use holdfast_fs_daemon::api;
use holdfast_fs_daemon::node::keys::validity::time_text;
use std::path::PathBuf;

pub async fn run(args: ShareFolder) -> anyhow::Result<()> {
    let ShareFolder { path, bucket, expires, url, name, upload, uid, gid, umask, yes, json, of } = args;
    let expires_ns =
        expires.moment_ns(prompt::Asking::only_if(!yes))?.context("a link must expire; give a duration such as 7d, or a date")?;
    let path = if bucket.is_none() { follow_link(path)? } else { path };
    let bucket_path::Connected { mut client, bucket, snapshot, path } = bucket_path::connect(&path, bucket, &of, "the S3 keys").await?;
    ensure!(snapshot.is_none(), "a link cannot show a snapshot; restore or clone it first");
    let path = String::from_utf8(path).map_err(|_| anyhow!("S3 cannot show this folder, because its path is not UTF-8"))?;

    let plan = client.call(api::PlanFolderLinkRequest { bucket: bucket.clone(), path: path.clone() }).await?;
    confirm(&plan, yes)?;

    let request = api::CreateFolderLinkRequest {
        bucket,
        path,
        name: name.unwrap_or_default(),
        expires_ns: Some(expires_ns),
        lifetime_ms: 0,
        allows_uploads: upload,
        uid,
        gid,
        umask,
    };
    let key = client.call(request).await?;

    // A browser sends no fragment, so the secret reaches no log.
    let link = format!("{url}/_console/shared.html#{}:{}", key.access_key, key.secret_key());
    protect_output();
    if json {
        let mut reply = serde_json::to_value(&key)?;
        reply["url"] = link.into();
        print_json(&reply)?;
    } else {
        println!("{link}");
        let folder = key.link.as_ref().map(|link| format!("{}/{}", link.bucket, link.prefix)).unwrap_or_default();
        eprintln!("the link opens {} until {}", printable(&folder), time_text(key.expires_ns()));
        eprintln!("to end it sooner, run `holdfast key delete {}`", key.access_key);
    }
    Ok(())
}

/// The folder that a local symbolic link leads to. Any other path stays as it is.
fn follow_link(path: PathBuf) -> anyhow::Result<PathBuf> {
    if !path.is_symlink() {
        return Ok(path);
    }

    let typed = printable(path.to_string_lossy().as_ref());
    let target = path.canonicalize().with_context(|| format!("cannot follow the symbolic link {typed}"))?;
    eprintln!("{typed} is a symbolic link to {}", printable(target.to_string_lossy().as_ref()));
    Ok(target)
}

/// A script must pass `--yes`, because it would otherwise publish private files unnoticed.
fn confirm(plan: &api::FolderLinkPlan, yes: bool) -> anyhow::Result<()> {
    let mut objections = Vec::new();
    if plan.private_files > 0 {
        let verb = if plan.private_files == 1 { "is" } else { "are" };
        objections
            .push(format!("{} of {} files {verb} private on a mount, but the link ignores file modes", plan.private_files, plan.files));
    }
    if plan.partial {
        objections.push("not all files were checked, because the folder is very large or a mount did not answer".into());
    }

    crate::args::announce_cluster(!yes && !objections.is_empty() && prompt::is_interactive());
    if !yes && prompt::is_interactive() {
        return prompt::ask_despite(&objections, "share the folder");
    }
    objections.iter().for_each(|line| eprintln!("{line}"));
    ensure!(yes || objections.is_empty(), "nothing was changed; pass --yes to share the folder");
    Ok(())
}
