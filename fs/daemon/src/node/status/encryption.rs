//! Whether each disk's encryption is verified or only declared, and the warnings about the keys of all nodes.
//!
//! The leader asks every node whether it has a disk key. No disk is probed unless one has, or the encryption is declared.

use super::Status;
use super::document::DiskEncryption;
use crate::api::Result;
use crate::node::LocalNode;
use crate::node::call::{AnyNode, internal_call};
use crate::node::member::Member;
use crate::storage::encryption;
use futures::future::join_all;
use holdfast_fs_node::{Condition, To, Verdict};
use holdfast_meta_server::Service;
use holdfast_objstore_host::silent;
use holdfast_objstore_proto::cluster::{NodeId, NodeState};
use holdfast_objstore_proto::sentences::{self, BUFFERED};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A disk that takes longer stays unverified, so that `status` answers while it hangs. Its node has twice as long.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

const WITHOUT_KEY: &str = "it holds the cluster's secrets, and other nodes have a disk key; restart this node with --disk-key-file, \
    and convert it";

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Report {
    has_key: bool,
    /// Their sentences begin with the host.
    warnings: Verdict,
    /// `None` if the node has not probed them.
    disks: Option<Vec<Disk>>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Disk {
    path: String,
    mechanism: Option<String>,
    /// The disk has answered, and has no mechanism.
    is_plain: bool,
    has_backups: bool,
}

impl Disk {
    fn unknown(path: &str) -> Disk {
        Disk { path: path.into(), ..Disk::default() }
    }
}

pub(super) async fn add_status(status: &mut Status, node: &LocalNode, leader: &Service) {
    let is_declared = leader.read(holdfast_meta_core::s3_settings).is_ok_and(|settings| settings.disks_encrypted);
    let mut reports = match node.mode.member() {
        Some(member) => ask_nodes(member, status, is_declared || node.storage.osds.encryption.is_wanted()).await,
        None => vec![(None, report(ReportEncryption { probes: is_declared }, node).await.unwrap_or_default())],
    };
    let backends = &node.storage.layout.backends;
    let external = backends.store.iter().chain(&backends.etcd).map(|address| Disk::unknown(address)).collect();
    reports.push((None, Report { disks: Some(external), ..Report::default() }));

    let is_any_keyed = reports.iter().any(|(_, report)| report.has_key);
    for (host, Report { has_key, warnings, disks }) in reports {
        let disks = disks.unwrap_or_default();
        merge_warnings(&mut status.verdict, warnings);
        if is_any_keyed && !has_key {
            let plain =
                disks.iter().filter(|disk| disk.is_plain).map(|disk| Condition::NotEncrypted(disk.path.clone(), WITHOUT_KEY.into()));
            status.verdict.add(&prefix(host.as_deref()), plain);
        }

        let listed = disks.into_iter().filter(|disk| is_declared || disk.mechanism.is_some());
        status.encryption.extend(listed.map(|Disk { path, mechanism, has_backups, .. }| {
            let buffered = mechanism.as_ref().is_some_and(|name| sentences::mechanism(name).1);
            let mechanism = mechanism.map(|name| sentences::mechanism(&name).0.into());
            let state = if mechanism.is_some() { "verified" } else { "declared" }.into();
            DiskEncryption { host: host.clone(), path, state, mechanism, buffered, backups: has_backups }
        }));
    }
}

/// Adds this node's warnings, unless the leader has collected them.
pub(super) async fn add_own_warnings(status: &mut Status, node: &LocalNode) {
    if node.mode.leading().is_err() {
        merge_warnings(&mut status.verdict, own_warnings(node).await);
    }
}

fn merge_warnings(verdict: &mut Verdict, more: Verdict) {
    for (sentence, finding) in more.warnings.into_iter().zip(more.conditions) {
        if !verdict.warnings.contains(&sentence) {
            verdict.warnings.push(sentence);
            verdict.conditions.push(finding);
        }
    }
}

fn prefix(host: Option<&str>) -> String {
    host.map_or(String::new(), |host| format!("{host}: "))
}

async fn ask_nodes(member: &Member, status: &Status, probes: bool) -> Vec<(Option<String>, Report)> {
    let map = member.map();
    let first = map
        .nodes
        .iter()
        .map(|(id, entry)| async move { if entry.state == NodeState::Down { None } else { ask(member, *id, probes).await } });
    let first = join_all(first).await;

    let probes = probes || first.iter().flatten().any(|report| report.has_key);
    let second = map.nodes.iter().zip(first).map(|((id, entry), report)| async move {
        let report = match report {
            Some(Report { disks: None, .. }) if probes => ask(member, *id, probes).await,
            report => report,
        };
        let report = report.unwrap_or_else(|| {
            let osds = status.osds.iter().filter(|osd| osd.node == Some(*id));
            Report { disks: Some(osds.map(|osd| Disk::unknown(&osd.path)).collect()), ..Report::default() }
        });
        (Some(entry.host.clone()), report)
    });
    join_all(second).await
}

/// `None` if the node does not answer.
async fn ask(member: &Member, id: NodeId, probes: bool) -> Option<Report> {
    let asked = async {
        match member.forward(To::Node(id), ReportEncryption { probes }).await {
            Ok(report) => Some(report),
            Err(_) => (!probes).then(Report::default),
        }
    };
    tokio::time::timeout(2 * PROBE_TIMEOUT, asked).await.ok()?
}

internal_call!(
    /// A node with a disk key always probes its disks.
    ReportEncryption { probes: bool } => json Report, AnyNode, report
);
async fn report(request: ReportEncryption, node: &LocalNode) -> Result<Report> {
    let encryption = &node.storage.osds.encryption;
    let has_key = encryption.is_wanted();
    let probed = async { if has_key || request.probes { probe(node).await.map(Some) } else { Ok(None) } };
    let (warnings, disks) = tokio::join!(own_warnings(node), probed);

    let mut disks = disks?;
    if let Some((disks, dir)) = disks.as_mut().zip(encryption.encrypted_backups()) {
        disks.push(Disk { path: dir.display().to_string(), mechanism: Some("fscrypt".into()), is_plain: false, has_backups: true });
    }
    Ok(Report { has_key, warnings, disks })
}

async fn own_warnings(node: &LocalNode) -> Verdict {
    let layout = node.storage.osds.layout();
    let mut conditions = node.storage.osds.encryption.conditions(Some(&layout)).await;
    // These also reach the leader with the report, so that the status of every node has them.
    conditions.extend(node.osds.in_memory());

    let mut warnings = Verdict::default();
    warnings.add(&prefix(node.mode.member().map(|member| member.host.as_str())), conditions);
    warnings
}

/// Lists the data directories, and each OSD that lies outside them or is encrypted differently.
async fn probe(node: &LocalNode) -> Result<Vec<Disk>> {
    let (osds, layout) = (node.storage.osds.clone(), node.storage.osds.layout());
    let dirs = layout.dirs.iter().enumerate().filter(|(index, _)| !layout.is_idle(*index)).map(|(_, dir)| dir.clone());
    let paths: Vec<PathBuf> = dirs.chain([layout.meta_dir()]).chain(osds.list().iter().map(|osd| osd.path.clone())).collect();
    let probed = tokio::task::spawn_blocking(move || {
        let answers = silent::ask(osds.disk(), &paths, PROBE_TIMEOUT, |_, path| (describe(path), path.exists()));
        let mut disks: Vec<Disk> = Vec::new();
        for path in paths {
            let (mechanism, exists) =
                answers.iter().find(|(asked, _)| *asked == path).map(|(_, answer)| answer.clone()).unwrap_or_default();
            if !disks.iter().any(|known| path.starts_with(&known.path) && known.mechanism == mechanism) {
                let is_plain = exists && mechanism.is_none();
                disks.push(Disk { path: path.display().to_string(), mechanism, is_plain, has_backups: false });
            }
        }
        disks
    });
    Ok(probed.await?)
}

fn describe(path: &Path) -> Option<String> {
    let mechanism = encryption::mechanism(path)?;
    let note = if mechanism == "fscrypt" && encryption::is_buffered(path) { BUFFERED } else { "" };
    Some(format!("{mechanism}{note}"))
}
