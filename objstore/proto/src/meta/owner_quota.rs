//! Quotas for users and groups.

use super::{Limits, Name, Owner, Usage};
use serde::{Deserialize, Serialize};
use std::fmt;

/// A mount answers this attribute with the quotas that apply to the caller, as JSON.
pub const XATTR_QUOTA: &str = "system.holdfast.quota";

/// Users and groups with limits of their own in one bucket, the default included.
pub const OWNER_QUOTAS_MAX: u32 = 10_000;

/// As an owner's limit, it overrides the default and limits nothing.
pub const UNLIMITED: u64 = u64::MAX;

/// Whose files a quota limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum QuotaOwner {
    /// Each user except root and those of gateways, for every limit that the user lacks. It has no usage of its own.
    DefaultUser,
    User(u32),
    Group(u32),
}

impl QuotaOwner {
    /// The accounts that a file with this owner counts for.
    pub fn both(owner: Owner) -> [Self; 2] {
        [Self::User(owner.uid), Self::Group(owner.gid)]
    }

    /// The word for it in the administration API.
    pub fn kind(self) -> &'static str {
        match self {
            Self::DefaultUser => "default",
            Self::User(_) => "user",
            Self::Group(_) => "group",
        }
    }

    pub fn id(self) -> Option<u32> {
        match self {
            Self::DefaultUser => None,
            Self::User(id) | Self::Group(id) => Some(id),
        }
    }

    /// The inverse of [`Self::kind`] and [`Self::id`]. No file can have the id -1.
    pub fn from_parts(kind: &str, id: Option<u32>) -> Option<Self> {
        match (kind, id) {
            (_, Some(u32::MAX)) => None,
            ("default", None) => Some(Self::DefaultUser),
            ("user", Some(id)) => Some(Self::User(id)),
            ("group", Some(id)) => Some(Self::Group(id)),
            _ => None,
        }
    }

    /// What stands for the path among the quotas that a replica receives, such as `/user 1001`. No real path there begins with a
    /// slash. An older release therefore keeps the entry and passes it on, and only warns of it at a promotion.
    pub fn to_path(self) -> Name {
        self.id().map_or(format!("/{}", self.kind()), |id| format!("/{} {id}", self.kind())).into()
    }

    pub fn from_path(path: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(path.strip_prefix(b"/")?).ok()?;
        match text.split_once(' ') {
            Some((kind, id)) => Self::from_parts(kind, Some(id.parse().ok()?)),
            None => Self::from_parts(text, None),
        }
    }

    /// The limits that apply, given those that are set for this owner and for [`Self::DefaultUser`].
    pub fn effective(self, own: Limits, default: Limits) -> Limits {
        let default = if matches!(self, Self::User(1..)) { default } else { Limits::default() };
        let limit = |own: Option<u64>, default: Option<u64>| own.or(default).filter(|limit| *limit != UNLIMITED);
        Limits { bytes: limit(own.bytes, default.bytes), files: limit(own.files, default.files) }
    }
}

impl fmt::Display for QuotaOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.id() {
            Some(id) => write!(f, "{} {id}", self.kind()),
            None => f.write_str("the default user"),
        }
    }
}

/// A change of one owner's limits. `None` keeps a limit, and `Some(0)` removes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnerLimits {
    pub owner: QuotaOwner,
    pub bytes: Option<u64>,
    pub files: Option<u64>,
}

impl OwnerLimits {
    /// The change after which the owner has exactly `limits`.
    pub fn exactly(owner: QuotaOwner, limits: Limits) -> Self {
        Self { owner, bytes: limits.bytes.or(Some(0)), files: limits.files.or(Some(0)) }
    }
}

/// The quotas of a file's user and group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnersView {
    pub owner: Owner,
    pub user: Usage,
    pub group: Usage,
    /// What a PUT of the key takes off their usage, also if versions keep the former object.
    pub replaced_bytes: u64,
    /// It changes with every change of an owner's limits in the bucket.
    pub revision: u64,
}

impl OwnersView {
    pub fn accounts(self) -> impl Iterator<Item = (QuotaOwner, Usage)> {
        QuotaOwner::both(self.owner).into_iter().zip([self.user, self.group])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_survives_as_a_path_and_no_directory_is_taken_for_one() {
        for owner in [QuotaOwner::DefaultUser, QuotaOwner::User(0), QuotaOwner::Group(u32::MAX - 1)] {
            assert_eq!(QuotaOwner::from_path(&owner.to_path()), Some(owner));
        }
        for path in ["", "default", "user 1", "/user", "/user x", "/default 1", "/user 4294967295"] {
            assert_eq!(QuotaOwner::from_path(path.as_bytes()), None, "{path}");
        }
    }

    #[test]
    fn the_default_fills_the_missing_limits_of_users_other_than_root() {
        let default = Limits { bytes: Some(10), files: Some(20) };
        let own = Limits { bytes: Some(UNLIMITED), files: None };

        assert_eq!(QuotaOwner::User(1).effective(own, default), Limits { bytes: None, files: Some(20) });
        assert!(!QuotaOwner::User(0).effective(own, default).is_set() && !QuotaOwner::Group(1).effective(own, default).is_set());
    }
}
