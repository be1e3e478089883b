//! Inode flags. They travel with the attributes, so a client knows without a request that an inode has no extended attributes.
//!
//! They are encoded in the upper 16 bits of the mode. No flag is ever set at format level 1, whose bytes therefore stay the same.

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct InodeFlags(u16);

impl InodeFlags {
    pub const NONE: Self = Self(0);
    /// The inode has a visible extended attribute that no other flag stands for.
    pub const OTHER_XATTRS: Self = Self(1);
    pub const ACCESS_ACL: Self = Self(2);
    pub const DEFAULT_ACL: Self = Self(4);
    pub const CAPABILITY: Self = Self(8);
    /// The four flags above.
    pub const XATTRS: Self = Self(15);
    /// The file was made with O_TMPFILE and has never had a name.
    pub const UNNAMED: Self = Self(16);
    /// The file is a recorded version of an object, and therefore immutable.
    pub const VERSION: Self = Self(256);
    /// The inode's bucket has a quota. Never stored: only the reply to a request for a write delegation has it.
    pub const QUOTA: Self = Self(512);
    /// The same for a bucket with versioning.
    pub const KEEPS_VERSIONS: Self = Self(4096);
    /// The same for a bucket with quotas for users or groups.
    pub const OWNER_QUOTAS: Self = Self(8192);

    pub fn intersects(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    pub fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    pub fn pack(self, mode: u32) -> u32 {
        mode | (u32::from(self.0) << 16)
    }

    pub fn unpack(word: u32) -> (Self, u32) {
        (Self((word >> 16) as u16), word & 0xffff)
    }
}

/// Implements serde for a struct with `#[serde(remote = "Self")]`, a `mode` and skipped `flags`.
#[macro_export]
macro_rules! serde_with_flags_in_mode {
    ($type:ty) => {
        impl serde::Serialize for $type {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                Self::serialize(&Self { mode: self.flags.pack(self.mode), ..self.clone() }, serializer)
            }
        }

        impl<'de> serde::Deserialize<'de> for $type {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let packed = Self::deserialize(deserializer)?;
                let (flags, mode) = $crate::meta::InodeFlags::unpack(packed.mode);
                Ok(Self { flags, mode, ..packed })
            }
        }
    };
}
