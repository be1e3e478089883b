//! How many host and disk failures a code survives on a layout.

use crate::placement::Site;
use holdfast_objstore_proto::Code;

/// Every stripe survives the loss of any `hosts` hosts, or else of any `disks` disks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tolerance {
    pub hosts: usize,
    pub disks: usize,
}

/// The tolerance of complete, evenly placed stripes. `osds` has one site per OSD. On too few OSDs, the narrowed code counts.
/// On an uneven layout, `disks` is a lower bound.
pub fn tolerance(code: Code, osds: &[Site]) -> Tolerance {
    let Some(code) = code.narrowed(osds.len()) else { return Tolerance::default() };
    let mut osds = osds.to_vec();
    osds.sort_unstable();
    let hosts: Vec<&[Site]> = osds.chunk_by(|a, b| a.host == b.host).collect();
    let per_host = spread(code.n(), &hosts);
    let host_max = per_host.iter().copied().max().unwrap_or(0);
    let per_disk = hosts.iter().flat_map(|host| spread(host_max.min(host.len()), &host.chunk_by(|a, b| a == b).collect::<Vec<_>>()));
    Tolerance { hosts: survivable(code, per_host), disks: survivable(code, per_disk.collect()) }
}

/// The code for a layout when nobody chooses one: the widest default code that survives the loss of a host, if there are several.
pub fn default_code(osds: &[Site]) -> Code {
    let mut widest_first = (2..=osds.len()).rev().map(Code::default_for).collect::<Vec<_>>();
    widest_first.dedup();
    widest_first.into_iter().find(|code| tolerance(*code, osds).hosts > 0).unwrap_or(Code::default_for(osds.len()))
}

/// The number of shards in each domain, when they are dealt in turns with at most one per OSD.
fn spread(shards: usize, domains: &[&[Site]]) -> Vec<usize> {
    let mut counts = vec![0; domains.len()];
    let turns = (0..shards).flat_map(|turn| (0..domains.len()).filter(move |at| domains[*at].len() > turn));
    turns.take(shards).for_each(|at| counts[at] += 1);
    counts
}

/// How many of the fullest domains together hold at most m shards.
fn survivable(code: Code, mut counts: Vec<usize>) -> usize {
    counts.sort_unstable();
    let lost = counts.iter().rev().scan(0, |lost, count| {
        *lost += count;
        Some(*lost)
    });
    lost.take_while(|lost| *lost <= code.m as usize).count()
}
