//! Stripes: their references, their packs, the holds that keep them, and the lists of background work on them.

pub mod hold;
pub(crate) mod packs;
pub(crate) mod reencoding;
pub(crate) mod repack;
pub(crate) mod scans;
pub(crate) mod sharded;
pub(crate) mod stripes;
pub(crate) mod worn;
