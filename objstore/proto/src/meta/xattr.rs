//! Extended attributes: their names, limits and inheritance.

use super::{Acl, InodeFlags, Kind, MetaError, MetaResult, Name};
use crate::InodeId;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub const XATTR_ACCESS_ACL: &[u8] = b"system.posix_acl_access";
pub const XATTR_DEFAULT_ACL: &[u8] = b"system.posix_acl_default";
pub const XATTR_CAPABILITY: &[u8] = b"security.capability";
/// Mounts can neither see nor set these names. Changing one leaves the inode's attributes as they are.
pub const XATTR_HIDDEN_PREFIX: &[u8] = b"holdfast.";
/// S3 has made the directory or deleted its key, and a mount has used it. The value is empty.
pub const XATTR_USED: &[u8] = b"holdfast.used";

// Linux sets the first three limits.
const NAME_BYTES_MAX: usize = 255;
pub const XATTR_VALUE_BYTES_MAX: usize = 64 << 10;
const LIST_BYTES_MAX: usize = 64 << 10;
/// All values of one inode. Hidden and visible attributes are counted separately.
const VALUES_BYTES_MAX: usize = 256 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum XattrCondition {
    Always,
    /// Otherwise `Exists`.
    IfAbsent,
    /// Otherwise `NotFound`.
    IfPresent,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetXattr {
    pub ino: InodeId,
    pub name: Name,
    /// `None` removes the attribute.
    pub value: Option<Bytes>,
    pub condition: XattrCondition,
    /// With an access ACL: the caller is outside the inode's group.
    pub clear_sgid: bool,
}

impl SetXattr {
    pub fn new(ino: InodeId, name: impl Into<Name>, value: Option<Bytes>) -> Self {
        Self { ino, name: name.into(), value, condition: XattrCondition::Always, clear_sgid: false }
    }

    pub fn is_hidden(&self) -> bool {
        self.name.starts_with(XATTR_HIDDEN_PREFIX)
    }

    /// The access ACL that this change sets.
    pub fn access_acl(&self) -> Option<Acl> {
        self.value.as_deref().filter(|_| self.name == XATTR_ACCESS_ACL).and_then(Acl::parse)
    }

    /// The mode of the inode after this change.
    pub fn mode_after(&self, mode: u32) -> u32 {
        self.access_acl().map_or(mode, |acl| acl.applied_to(mode, self.clear_sgid))
    }
}

/// The flag that is set while an inode has this attribute.
pub fn xattr_flag(name: &[u8]) -> InodeFlags {
    match name {
        XATTR_ACCESS_ACL => InodeFlags::ACCESS_ACL,
        XATTR_DEFAULT_ACL => InodeFlags::DEFAULT_ACL,
        XATTR_CAPABILITY => InodeFlags::CAPABILITY,
        _ if name.starts_with(XATTR_HIDDEN_PREFIX) => InodeFlags::NONE,
        _ => InodeFlags::OTHER_XATTRS,
    }
}

/// All extended attributes of one inode.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Xattrs(pub BTreeMap<Name, Bytes>);

impl Xattrs {
    pub fn get(&self, name: &[u8]) -> Option<&Bytes> {
        self.0.get(name)
    }

    /// The value that a program reads from an inode with this mode.
    pub fn shown(&self, name: &[u8], mode: u32) -> Option<Bytes> {
        let value = self.get(name)?;
        if name == XATTR_ACCESS_ACL { Some(Acl::parse(value)?.encode_with_mode(mode)) } else { Some(value.clone()) }
    }

    pub fn flags(&self) -> InodeFlags {
        self.0.keys().fold(InodeFlags::NONE, |flags, name| flags.with(xattr_flag(name)))
    }

    pub fn default_acl(&self) -> Option<Acl> {
        Acl::parse(self.get(XATTR_DEFAULT_ACL)?)
    }

    /// The attributes of a new inode in a directory with these attributes.
    pub fn inherited(&self, kind: Kind) -> Xattrs {
        let Some(acl) = self.default_acl().filter(|_| kind != Kind::Symlink) else { return Xattrs::default() };
        let names = [acl.is_extended().then_some(XATTR_ACCESS_ACL), (kind == Kind::Dir).then_some(XATTR_DEFAULT_ACL)];
        Xattrs(names.into_iter().flatten().map(|name| (Name::from_static(name), acl.encode_with_mode(acl.mode()))).collect())
    }

    /// The attributes after `change`. An access ACL that the mode can express is not stored.
    pub fn changed(mut self, change: &SetXattr) -> MetaResult<Xattrs> {
        match (change.condition, self.0.remove(&change.name)) {
            (XattrCondition::IfAbsent, Some(_)) => return Err(MetaError::Exists),
            (XattrCondition::IfPresent, None) => return Err(MetaError::NotFound),
            _ => {}
        }
        if let Some(value) = change.value.as_ref().filter(|_| change.access_acl().is_none_or(|acl| acl.is_extended())) {
            self.0.insert(change.name.clone(), value.clone());
        }
        Ok(self)
    }

    /// Checks that an inode of this kind can have these attributes.
    pub fn validate(&self, kind: Kind) -> MetaResult<()> {
        let (mut hidden, mut visible) = ((0, 0), (0, 0));
        for (name, value) in &self.0 {
            let is_valid = match &name[..] {
                XATTR_ACCESS_ACL => kind != Kind::Symlink && Acl::parse(value).is_some(),
                XATTR_DEFAULT_ACL => kind == Kind::Dir && Acl::parse(value).is_some(),
                _ => (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains(&0),
            };
            if !is_valid || value.len() > XATTR_VALUE_BYTES_MAX {
                return Err(MetaError::Invalid("an extended attribute has an invalid name or value".into()));
            }
            let (list_bytes, value_bytes) = if name.starts_with(XATTR_HIDDEN_PREFIX) { &mut hidden } else { &mut visible };
            *list_bytes += name.len() + 1;
            *value_bytes += value.len();
            if *list_bytes > LIST_BYTES_MAX || *value_bytes > VALUES_BYTES_MAX {
                return Err(MetaError::NoSpace);
            }
        }
        Ok(())
    }
}
