//! `holdfast snapshot restore`: what a restore would change, the question before it, and its report.

use super::{print, time};
use crate::args::Removal;
use crate::args::snapshot::OfBucket;
use crate::table::{escaped, print_json, printable};
use anyhow::ensure;
use holdfast_fs_daemon::api;

/// The changes that a question lists. A dry run lists all that the leader sends.
const ASKED_CHANGES_MAX: usize = 20;

pub async fn run(of: &OfBucket, name: String, path: Vec<u8>, removal: Removal, json: bool) -> anyhow::Result<()> {
    let mut client = of.cluster.connect().await?;
    let plan = api::PlanRestoreRequest { bucket: of.bucket.clone(), name: name.clone(), path: path.clone() };
    if removal.dry_run && json {
        return print_json(&client.call(plan).await?);
    }

    let losses = async || match client.call(plan).await {
        Ok(plan) if removal.dry_run => Ok(describe(&plan, usize::MAX)),
        Ok(plan) if plan.replaced == 0 && plan.removed == 0 => Ok(Vec::new()),
        Ok(plan) => Ok(describe(&plan, ASKED_CHANGES_MAX)),
        Err(error) => Err(error),
    };
    let what = if path.is_empty() { "all".into() } else { escaped(&path) };
    if !removal.permits(&format!("restore {what} of {}", of.bucket), losses).await? {
        return Ok(());
    }

    let done = client.call(api::RestoreSnapshotRequest { bucket: of.bucket.clone(), name, path }).await?;
    print(&done, json, report)?;
    done.warnings.iter().for_each(|warning| eprintln!("warning: {}", printable(warning)));
    ensure!(done.skipped == 0, "{} names were changed during the restore and were left alone", done.skipped);
    Ok(())
}

fn quotas(applied: &[api::DirectoryQuota], ended: &[api::DirectoryQuota]) -> Vec<String> {
    let applied = applied.iter().map(|quota| format!("the quota on {} applies again", quota.path));
    applied.chain(ended.iter().map(|quota| format!("the quota on {} ends with its directory", quota.path))).collect()
}

fn describe(plan: &api::PlanRestoreReply, changes_max: usize) -> Vec<String> {
    let api::PlanRestoreReply { restored, replaced, removed, unchanged, .. } = *plan;
    let mut lines = Vec::from_iter(
        plan.changes
            .iter()
            .take(changes_max)
            .map(|change| format!("{:<8} {}", change.action, crate::table::escaped_path(&change.path, change.raw_path.as_deref()))),
    );
    let more = (restored + removed).saturating_sub(lines.len() as u64);
    lines.extend((more > 0).then(|| format!("and {more} more")));
    lines.extend(quotas(&plan.quotas, &plan.ended_quotas));
    lines.extend(plan.warnings.iter().map(|warning| format!("warning: {warning}")));
    lines.push(format!(
        "{} to create, {replaced} to replace, {removed} to remove, {unchanged} unchanged",
        restored.saturating_sub(replaced)
    ));
    lines
}

fn report(done: &api::RestoreSnapshotReply) -> String {
    let api::RestoreSnapshotReply { before, restored, removed, unchanged, .. } = done;
    let until = done.before_expires_ns.map_or(String::new(), |end| format!(" until {}", time(end)));
    let quotas: String = quotas(&done.quotas, &done.ended_quotas).iter().map(|line| format!("{}\n", printable(line))).collect();
    format!("{restored} restored, {removed} removed, {unchanged} unchanged\n{quotas}the snapshot {before} has the previous state{until}\n")
}
