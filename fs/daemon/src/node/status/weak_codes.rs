//! Finds the buckets whose code survives fewer failures than the cluster's layout allows.
//!
//! The yardstick is the default code of the layout, limited to the host failures that the metadata survives. So 2+1 on three hosts
//! is not weak, although 1+2 would survive one more.

use super::document::Status;
use crate::api::Bucket;
use crate::node::{LocalNode, Mode};
use holdfast_fs_node::Condition;
use holdfast_meta_server::Status as MetaStatus;
use holdfast_objstore_client::{Site, default_code, tolerance};
use holdfast_objstore_proto::Code;
use std::collections::BTreeSet;

/// A warning names at most this many buckets.
const NAMES_MAX: usize = 5;

/// The sites of the OSDs, and the number of host failures that data should survive.
pub type Sites = (Vec<Site>, usize);

/// Returns a warning for each weak code, and adds the reason to each bucket that has one.
pub fn warn(buckets: &mut [Bucket], mode: &dyn Mode) -> Vec<Condition> {
    let (layout, mut warnings) = (mode.sites(), Vec::new());
    for code in buckets.iter().filter_map(|bucket| bucket.code.parse().ok()).chain([mode.code()]).collect::<BTreeSet<_>>() {
        let Some(why) = weakness(code, &layout) else { continue };
        let mut names = Vec::new();
        for bucket in buckets.iter_mut().filter(|bucket| bucket.code == code.to_string()) {
            names.push(bucket.name.clone());
            bucket.warning = Some(why.clone());
        }

        if !names.is_empty() {
            let name = if let [only] = &names[..] { only.as_str() } else { "BUCKET" };
            let remedy = format!("; `holdfast bucket set {name} --code {}` re-encodes the data", default_code(&layout.0));
            warnings.push(Condition::WeakCode(subject(&names), why.clone(), remedy));
        }

        if code == mode.code() && mode.member().is_some() {
            warnings.push(Condition::WeakCode(
                "the default for new buckets".into(),
                why + "; change it with `holdfast cluster set --code`",
                String::new(),
            ));
        } else if code == mode.code() && names.is_empty() {
            warnings.push(Condition::WeakCode("new buckets".into(), why, "; pass --code to `holdfast bucket create`".into()));
        }
    }
    warnings
}

/// Warns of a layout that has no place for a second copy of the metadata, although its data survives the loss of a disk.
pub fn single_metadata_copy(node: &LocalNode, meta: &MetaStatus, status: &Status) -> Option<Condition> {
    let layout = node.storage.osds.layout();
    let voters = status.nodes.iter().filter(|node| node.entry.voter).count();
    let has_one_copy = meta.mirrors.len() == 1 && voters <= 1 && layout.backends.is_embedded();
    let remedy = match node.mode.member() {
        Some(_) => "three hosts with the meta role each keep one",
        None => "restart with more --meta directories, each on a disk of its own",
    };

    (has_one_copy && status.tolerance?.data.disks > 0).then_some(Condition::SingleMetadataCopy(remedy))
}

pub fn weakness(code: Code, (sites, host_failures): &Sites) -> Option<String> {
    let best = default_code(sites);
    let (own, allowed) = (tolerance(code, sites), tolerance(best, sites));
    let lost = match own.hosts < allowed.hosts.min(*host_failures) {
        true if own.hosts == 0 => "a host".into(),
        true => format!("{} hosts", own.hosts + 1),
        false if own.disks == 0 && allowed.disks > 0 => "a disk".into(),
        false => return None,
    };
    Some(format!("the code {code} does not survive the loss of {lost}, but {best} would"))
}

pub fn subject(names: &[String]) -> String {
    match names.len() {
        1 => format!("bucket {}", names[0]),
        count if count <= NAMES_MAX => format!("buckets {}", names.join(", ")),
        count => format!("buckets {} and {} more", names[..NAMES_MAX].join(", "), count - NAMES_MAX),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_proto::DeviceId;
    use holdfast_objstore_proto::cluster::HostId;

    #[test]
    fn a_code_is_weak_only_if_the_layout_allows_more() {
        for (code, hosts, disks, host_failures, lost) in [
            ("1+0", 1, 1, 1, None),
            ("1+0", 1, 3, 0, Some("a disk")),
            ("1+0", 3, 1, 1, Some("a host")),
            ("2+1", 3, 1, 1, None),
            ("2+1", 5, 1, 2, Some("2 hosts")),
            ("4+2", 2, 3, 1, Some("a host")),
            ("4+2", 3, 2, 1, None),
        ] {
            let sites: Vec<_> = (0..hosts * disks).map(|n| Site { host: HostId(n / disks), device: DeviceId(n.into()) }).collect();
            let why = weakness(code.parse().unwrap(), &(sites, host_failures));
            assert_eq!(why.as_deref().and_then(|why| why.split("loss of ").nth(1)?.split(',').next()), lost, "{code} on {hosts}x{disks}");
        }
    }
}
