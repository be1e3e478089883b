//! Sessions against each other, over the in-memory log.

mod chains;
mod coherence;
mod compaction;
mod conformance;
mod doubt;
mod dumps;
mod group;
mod images;
mod inspect;
mod level;
mod life;
mod locks;
mod machine;
mod packs;
mod remote;
mod restart;
mod rig;
mod snapshots;
mod stress;
mod transfer;
mod work;
