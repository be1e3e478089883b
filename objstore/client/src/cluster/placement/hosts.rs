//! Narrowing a code so that a stripe survives the loss of one host. That needs at most m shards on each host.

use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::cluster::HostId;
use smallvec::SmallVec;

/// The code of a write while only the `available` OSDs of `layout` take shards. Each OSD is given by its host. `None`: the write waits.
pub fn writable_code(code: Code, layout: &[HostId], available: &[HostId]) -> Option<Code> {
    let [all, taking] = [layout, available].map(|osds| Hosts::of(osds.iter().copied()));
    code.narrowed(available.len()).and_then(|fits| all.narrow(fits, &taking, false))
}

/// The number of OSDs on each host.
pub(crate) struct Hosts(SmallVec<usize, 8>);

impl Hosts {
    pub fn of(osds: impl Iterator<Item = HostId>) -> Hosts {
        let mut osds: SmallVec<HostId, 16> = osds.collect();
        osds.sort_unstable();
        Hosts(osds.chunk_by(|a, b| a == b).map(<[HostId]>::len).collect())
    }

    /// Whether a stripe of `code` can be placed so that it survives the loss of any host.
    pub fn protect(&self, code: Code) -> bool {
        self.capacity(code) >= code.n()
    }

    /// The code to use while only the `available` part of this layout takes shards. `code` already fits that number of OSDs.
    /// `None` means that the write must wait, or fail if `some_full`.
    pub fn narrow(&self, code: Code, available: &Hosts, some_full: bool) -> Option<Code> {
        match available.0.len() {
            _ if !self.protect(code) => Some(code),
            2.. => code.narrowed(available.capacity(code)),
            // Of two hosts, the survivor must continue alone.
            _ => (self.0.len() == 2 && !some_full).then_some(code),
        }
    }

    fn capacity(&self, code: Code) -> usize {
        self.0.iter().map(|osds| (*osds).min(code.m as usize)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_narrows_only_to_keep_a_protection_that_the_layout_offers() {
        for (code, layout, available, want) in [
            ("4+2", &[3, 3, 3][..], &[3, 3, 2][..], Some("4+2")),
            ("4+2", &[3, 3, 3], &[3, 3], Some("2+2")),
            ("2+2", &[3, 3, 3], &[3, 1], Some("1+2")),
            ("1+2", &[3, 3, 3], &[3], None),
            ("1+1", &[2, 2], &[2], Some("1+1")),
            ("4+2", &[3, 3], &[3, 3], Some("4+2")),
            ("1+0", &[1, 1, 1], &[1], Some("1+0")),
        ] {
            let narrowed = Hosts(layout.into()).narrow(code.parse().unwrap(), &Hosts(available.into()), false);
            assert_eq!(narrowed.map(|c| c.to_string()).as_deref(), want, "{code} on {available:?} of {layout:?}");
        }
    }
}
