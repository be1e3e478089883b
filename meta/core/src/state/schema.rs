//! Turns the declaration of a row family into its constant, its key constructor, its records and its line in a dump.

use crate::state::keys::BlockId;
use crate::state::record::{Record, decode};
use holdfast_objstore_base::dump::Line;
use holdfast_objstore_proto::meta::{ProjectId, QuotaOwner, SnapshotTag};
use holdfast_objstore_proto::{BucketId, InodeId, OsdId, SessionId, StripeId, UploadId};
use std::ops::Deref;

/// How a dump shows the rows of one family.
pub(crate) struct Family {
    pub byte: u8,
    pub name: &'static str,
    /// It consumes the parts that follow the family's byte. `None` if they are malformed.
    pub key: fn(Line, &mut &[u8]) -> Option<Line>,
    pub value: fn(Line, &[u8]) -> Line,
}

/// The key of an inode, a chunk map or a name. Anyone can read such a row, but `Tx::put` and `Tx::delete` do not accept its key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FileKey(pub(super) Vec<u8>);

impl Deref for FileKey {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

/// One field of a key. Its bytes sort as its values do.
pub(crate) trait KeyPart {
    fn encoded(&self) -> impl AsRef<[u8]>;
    /// Moves the field from the start of `rest` to `line`.
    fn describe(line: Line, label: &'static str, rest: &mut &[u8]) -> Option<Line>;
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (head, tail) = rest.split_first_chunk::<N>()?;
    *rest = tail;
    Some(*head)
}

macro_rules! numeric_parts {
    ($($part:ident $(.$field:tt)? as $number:ty),*) => {
        $(impl KeyPart for $part {
            fn encoded(&self) -> impl AsRef<[u8]> {
                let bytes: [u8; size_of::<$number>()] = self$(.$field)?.to_be_bytes();
                bytes
            }

            fn describe(line: Line, label: &'static str, rest: &mut &[u8]) -> Option<Line> {
                Some(line.with(label, <$number>::from_be_bytes(take(rest)?)))
            }
        })*
    };
}

numeric_parts!(u8 as u8, u16 as u16, u32 as u32, u64 as u64, i64 as u64);
numeric_parts!(OsdId.0 as u16, BucketId.0 as u32, SnapshotTag.0 as u32);
numeric_parts!(InodeId.0 as u64, SessionId.0 as u64, UploadId.0 as u64, ProjectId.0 as u64);

impl KeyPart for StripeId {
    fn encoded(&self) -> impl AsRef<[u8]> {
        self.to_bytes()
    }

    fn describe(line: Line, label: &'static str, rest: &mut &[u8]) -> Option<Line> {
        Some(line.show(label, StripeId::from_bytes(take(rest)?)))
    }
}

impl KeyPart for BlockId {
    fn encoded(&self) -> impl AsRef<[u8]> {
        self.to_bytes()
    }

    fn describe(line: Line, label: &'static str, rest: &mut &[u8]) -> Option<Line> {
        Some(line.with(label, format!("{:?}", BlockId::from_bytes(&take::<17>(rest)?)?)))
    }
}

impl KeyPart for QuotaOwner {
    fn encoded(&self) -> impl AsRef<[u8]> {
        let kind = match self {
            Self::DefaultUser => 0_u8,
            Self::User(_) => 1,
            Self::Group(_) => 2,
        };
        let [a, b, c, d] = self.id().unwrap_or(0).to_be_bytes();
        [kind, a, b, c, d]
    }

    fn describe(line: Line, label: &'static str, rest: &mut &[u8]) -> Option<Line> {
        Some(line.show(label, crate::state::keys::parse_owner(&take::<5>(rest)?)?))
    }
}

/// A name is the last field of its key.
impl<T: AsRef<[u8]> + ?Sized> KeyPart for &T {
    fn encoded(&self) -> impl AsRef<[u8]> {
        *self
    }

    fn describe(line: Line, label: &'static str, rest: &mut &[u8]) -> Option<Line> {
        Some(line.with(label, bytes::Bytes::copy_from_slice(std::mem::take(rest))))
    }
}

/// An optional byte is the last field of its key.
impl KeyPart for Option<u8> {
    fn encoded(&self) -> impl AsRef<[u8]> {
        self.as_slice()
    }

    fn describe(line: Line, label: &'static str, rest: &mut &[u8]) -> Option<Line> {
        if rest.is_empty() { Some(line) } else { u8::describe(line, label, rest) }
    }
}

/// A name that ends with a NUL, because a last field of eight bytes follows it.
pub(crate) struct Terminated<'a>(pub &'a [u8]);

impl KeyPart for Terminated<'_> {
    fn encoded(&self) -> impl AsRef<[u8]> {
        [self.0, b"\0"].concat()
    }

    fn describe(line: Line, label: &'static str, rest: &mut &[u8]) -> Option<Line> {
        let (name, last) = rest.split_last_chunk::<8>()?;
        *rest = last;
        Some(line.with(label, bytes::Bytes::copy_from_slice(name.strip_suffix(b"\0")?)))
    }
}

/// Shows a value that is one record.
pub(crate) fn of<T: Record>(line: Line, bytes: &[u8]) -> Line {
    match decode::<T>(bytes) {
        Ok(value) => line.with("value", value),
        Err(e) => line.bad(e.reason),
    }
}

/// `families.rs` describes the syntax.
macro_rules! families {
    ($(
        $(#[$doc:meta])*
        $byte:literal $family:ident $name:literal $($key:ident ($($field:ident: $part:ty),*) $(-> $wrapper:ident)?)?
            => $($record:ty as $label:literal),* $(| $dump:expr)?;
    )*) => {
        $(
            $(#[$doc])*
            pub(crate) const $family: u8 = $byte;
            $(families!(@key $family $key ($($field: $part),*) $($wrapper)?);)?
            $(impl $crate::state::record::Record for $record {
                const NAME: &'static str = $label;
            })*
        )*

        /// The byte of every family, in ascending order.
        pub(crate) const FAMILIES: &[u8] = &[$($family),*];

        /// The families whose keys are a `FileKey`.
        pub(crate) const FILE_FAMILIES: &[u8] = &[$($($(families!(@byte $family $wrapper),)?)?)*];

        pub(crate) const DUMPED: &[$crate::state::schema::Family] = &[$($crate::state::schema::Family {
            byte: $family,
            name: $name,
            key: |line, _rest| {
                $($(let line = <$part as $crate::state::schema::KeyPart>::describe(line, stringify!($field), _rest)?;)*)?
                Some(line)
            },
            value: families!(@dump [$($record),*] $($dump)?),
        }),*];

        /// For fuzzing: each record, decoded, encoded and decoded again.
        #[cfg(feature = "fuzzing")]
        pub(crate) const ROUND_TRIPS: &[fn(&[u8])] = &[$($($crate::state::record::round_trip::<$record>,)*)*];
    };
    (@key $family:ident raw $fields:tt) => {};
    (@key $family:ident $key:ident ($($field:ident: $part:ty),*)) => {
        pub(crate) fn $key($($field: $part),*) -> Vec<u8> {
            $crate::state::keys::key($family, &[$($crate::state::schema::KeyPart::encoded(&$field).as_ref()),*])
        }
    };
    (@key $family:ident $key:ident ($($field:ident: $part:ty),*) $wrapper:ident) => {
        pub(crate) fn $key($($field: $part),*) -> $wrapper {
            $wrapper($crate::state::keys::key($family, &[$($crate::state::schema::KeyPart::encoded(&$field).as_ref()),*]))
        }
    };
    (@byte $family:ident $wrapper:ident) => { $family };
    (@dump [$record:ty]) => { $crate::state::schema::of::<$record> };
    (@dump [$($record:ty),*] $dump:expr) => { $dump };
}

pub(crate) use families;
