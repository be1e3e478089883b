//! A cluster keeps the backends that it was created with.

use anyhow::bail;
use holdfast_objstore_host::layout::{Backends, Layout};

/// Records the backends of a new cluster, or refuses a change.
pub fn settle(layout: &mut Layout, given: Backends) -> anyhow::Result<()> {
    if layout.fresh {
        layout.backends = given;
        return Ok(());
    }
    compare(&layout.backends, &given)
}

pub fn compare(recorded: &Backends, given: &Backends) -> anyhow::Result<()> {
    let kinds = [("--store", "--store", &recorded.store, &given.store), ("--etcd", "the --etcd prefix", &recorded.etcd, &given.etcd)];
    let Some((flag, label, recorded, given)) = kinds.into_iter().find(|(_, _, recorded, given)| recorded != given) else { return Ok(()) };
    let [recorded, given] =
        [recorded, given].map(|value| value.as_ref().map_or(format!("without {flag}"), |value| format!("with {label} {value}")));
    bail!("this cluster was created {recorded} and cannot run {given}; a backend cannot be changed; nothing was changed")
}
