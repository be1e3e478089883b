//! Chooses the route of a write. Pure: no I/O.

use crate::data::batch::BATCHED_WRITE_BYTES_MAX;
use crate::types::WriteArgs;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    /// Without a delegation: durable and published before the answer.
    Through,
    /// Copied into dirty pages.
    Buffered,
    /// Answered when the devices have it, or when it has its place in the next Publish.
    Direct,
    /// Held or on its way to the devices without a copy, and answered at once. An error arrives as that of a buffered write does.
    Behind,
}

/// When a write becomes durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Durability {
    Later,
    /// Before the answer.
    Now,
}

/// What the mount knows when it chooses.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Conditions {
    pub is_delegated: bool,
    /// Space is short, so the writer must hear of a refusal.
    pub is_tight: bool,
    /// The mount option, unless another client waits for the file.
    pub may_write_behind: bool,
    /// It continues a stream that needs a copy to fill its stripes.
    pub gathers: bool,
}

pub(crate) fn choose(write: &WriteArgs, durability: Durability, now: Conditions) -> Route {
    let is_large = write.data.len() > BATCHED_WRITE_BYTES_MAX;
    match () {
        () if !now.is_delegated => Route::Through,
        () if now.is_tight => Route::Direct,
        () if !write.direct || write.from_cache => Route::Buffered,
        () if is_large && durability == Durability::Later && now.may_write_behind => {
            if now.gathers {
                Route::Buffered
            } else {
                Route::Behind
            }
        }
        () => Route::Direct,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{HandleId, NodeId};

    fn direct(len: usize) -> WriteArgs {
        let (node, handle, data) = (NodeId(2), HandleId(1), vec![0; len].into());
        WriteArgs { node, handle, offset: 0, data, append: false, direct: true, sync: false, kill_suidgid: false, from_cache: false }
    }

    #[test]
    fn only_a_large_direct_write_that_nothing_else_depends_on_is_answered_early() {
        let (large, usual) = (direct(1 << 20), Conditions { is_delegated: true, is_tight: false, may_write_behind: true, gathers: false });
        assert_eq!(choose(&large, Durability::Later, usual), Route::Behind);
        assert_eq!(choose(&direct(64 << 10), Durability::Later, usual), Route::Direct);
        assert_eq!(choose(&large, Durability::Now, usual), Route::Direct);
        assert_eq!(choose(&large, Durability::Later, Conditions { gathers: true, ..usual }), Route::Buffered);
        assert_eq!(choose(&large, Durability::Now, Conditions { gathers: true, ..usual }), Route::Direct);
        assert_eq!(choose(&large, Durability::Later, Conditions { is_tight: true, ..usual }), Route::Direct);
        assert_eq!(choose(&large, Durability::Later, Conditions { may_write_behind: false, ..usual }), Route::Direct);
        assert_eq!(choose(&large, Durability::Later, Conditions { is_delegated: false, ..usual }), Route::Through);
        assert_eq!(choose(&WriteArgs { direct: false, ..large }, Durability::Later, usual), Route::Buffered);
    }
}
