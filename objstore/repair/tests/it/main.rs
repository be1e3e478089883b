//! Repair of a real object cluster over OSDs on simulated disks, with the records in a map.

mod faults;
mod mending;
mod networked;
mod restored;
mod rig;
mod scanning;
mod scrubbing;
mod synced;
mod throttled;
