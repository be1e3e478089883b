//! Objects: what S3 sees under keys, in flat buckets and in trees.
//!
//! What always holds: a key is an object when its name stands for a regular file, or (ending in `/`, in a tree) for a
//! directory that has an object record. Everything else in a tree is invisible as an object.

mod delete;
mod etag;
mod header;
mod key;
mod put;

pub(crate) use delete::{delete, is_explicit, unlink, vanishing};
pub(crate) use etag::{attr_of, check_condition, check_info, data_changed, etag_of, info, is_derived, with_etag};
pub(crate) use header::{set_header, set_header_of};
pub(crate) use key::{Found, Spot, entry_at, find, locate, locate_path, symlink_at, why_no_path};
pub(crate) use put::{NewObject, make_parents, place, put};
