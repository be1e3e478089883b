//! Where new shards go, how large stripes are, and how much space is left.

pub(super) mod hosts;
pub(super) mod plan;
pub(super) mod sizes;
pub(super) mod space;
pub(super) mod spread;
pub(super) mod topology;
