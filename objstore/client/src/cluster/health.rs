//! Which OSDs answer, and which of their devices are slow.

pub(super) mod hedges;
pub(super) mod impaired;
pub(super) mod judge;
pub(super) mod lagging;
pub(super) mod queues;
pub(super) mod recent;
pub(super) mod roll_call;
