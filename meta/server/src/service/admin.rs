//! The operator's commands and questions.

pub(super) mod buckets;
pub(super) mod copies;
pub(super) mod diff;
pub(super) mod feed;
pub(super) mod info;
pub(super) mod inspect;
pub(super) mod links;
pub(super) mod notes;
pub(super) mod owner_quotas;
pub(super) mod protection;
pub(super) mod quota;
pub(super) mod restore;
pub(super) mod sizes;
pub(super) mod status;
