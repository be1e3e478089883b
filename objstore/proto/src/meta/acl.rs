//! POSIX ACLs in the form of Linux's `system.posix_acl_*` attributes. The kernel enforces them.
//!
//! ```text
//! version u32 = 2, then per entry: tag u16, permissions u16, id u32      all little-endian
//! ```
//! Three entries of an access ACL mirror the mode. Readers take those from the mode, so chmod never rewrites an ACL.

use bytes::Bytes;

const VERSION: [u8; 4] = 2u32.to_le_bytes();

const OWNER: u16 = 0x01;
const NAMED_USER: u16 = 0x02;
const GROUP: u16 = 0x04;
const NAMED_GROUP: u16 = 0x08;
const MASK: u16 = 0x10;
const OTHER: u16 = 0x20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct AclEntry {
    tag: u16,
    permissions: u16,
    id: u32,
}

/// Whom an entry names, besides the owner and the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Grantee {
    User(u32),
    Group(u32),
}

impl AclEntry {
    fn grantee(&self, owning_group: u32) -> Option<Grantee> {
        match self.tag {
            NAMED_USER => Some(Grantee::User(self.id)),
            GROUP => Some(Grantee::Group(owning_group)),
            NAMED_GROUP => Some(Grantee::Group(self.id)),
            _ => None,
        }
    }
}

/// A valid ACL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Acl(Vec<AclEntry>);

impl Acl {
    /// The ACL that says no more than `mode`.
    pub fn of_mode(mode: u32) -> Acl {
        let entry = |(tag, shift): (u16, u32)| AclEntry { tag, permissions: ((mode >> shift) & 7) as u16, id: u32::MAX };
        Acl([(OWNER, 6), (GROUP, 3), (OTHER, 0)].into_iter().map(entry).collect())
    }

    pub fn parse(bytes: &[u8]) -> Option<Acl> {
        let (entries, []) = bytes.strip_prefix(&VERSION)?.as_chunks::<8>() else { return None };
        let entry = |&[t0, t1, p0, p1, id @ ..]: &[u8; 8]| AclEntry {
            tag: u16::from_le_bytes([t0, t1]),
            permissions: u16::from_le_bytes([p0, p1]),
            id: u32::from_le_bytes(id),
        };
        Some(Acl(entries.iter().map(entry).collect())).filter(Acl::is_valid)
    }

    fn is_valid(&self) -> bool {
        let mut tags: Vec<u16> = self.0.iter().map(|entry| entry.tag).collect();
        let sorted = tags.is_sorted();
        tags.retain(|tag| ![NAMED_USER, NAMED_GROUP].contains(tag));
        let required: &[u16] = if self.is_extended() { &[OWNER, GROUP, MASK, OTHER] } else { &[OWNER, GROUP, OTHER] };
        sorted && tags == required && self.0.iter().all(|entry| entry.permissions <= 7)
    }

    /// Whether the ACL says more than a mode can.
    pub fn is_extended(&self) -> bool {
        self.0.len() > 3
    }

    /// The entries that the mask limits, with their own permissions.
    pub fn grants(&self, owning_group: u32) -> impl Iterator<Item = (Grantee, u32)> {
        self.0.iter().filter_map(move |entry| Some((entry.grantee(owning_group)?, entry.permissions.into())))
    }

    /// Takes from each of those entries the permissions that `limit` does not return.
    pub fn limit(&mut self, owning_group: u32, limit: impl Fn(Grantee) -> u32) {
        for entry in &mut self.0 {
            entry.permissions &= entry.grantee(owning_group).map_or(7, &limit) as u16;
        }
    }

    /// The position in the mode of the bits that an entry mirrors.
    fn mode_shift(&self, entry: &AclEntry) -> Option<u32> {
        match entry.tag {
            OWNER => Some(6),
            GROUP if !self.is_extended() => Some(3),
            MASK => Some(3),
            OTHER => Some(0),
            _ => None,
        }
    }

    /// The nine permission bits.
    pub fn mode(&self) -> u32 {
        self.0.iter().filter_map(|entry| Some(u32::from(entry.permissions) << self.mode_shift(entry)?)).sum()
    }

    /// The mode of an inode after this became its access ACL.
    pub fn applied_to(&self, mode: u32, clear_sgid: bool) -> u32 {
        (mode & if clear_sgid { 0o5000 } else { 0o7000 }) | self.mode()
    }

    /// The bits that this default ACL takes from the mode of a new inode. They replace the creator's umask.
    pub fn umask(&self) -> u32 {
        0o777 & !self.mode()
    }

    /// The encoded ACL of an inode with this mode.
    pub fn encode_with_mode(&self, mode: u32) -> Bytes {
        let mut bytes = VERSION.to_vec();
        for entry in &self.0 {
            let permissions = self.mode_shift(entry).map_or(entry.permissions, |shift| ((mode >> shift) & 7) as u16);
            bytes.extend(entry.tag.to_le_bytes());
            bytes.extend(permissions.to_le_bytes());
            bytes.extend(entry.id.to_le_bytes());
        }
        bytes.into()
    }
}
