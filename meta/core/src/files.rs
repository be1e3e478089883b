//! Inodes, their contents and their names. Only this folder can write those rows, so every change of contents or names passes it.
//!
//! | A command changes | Through | Which serves |
//! |---|---|---|
//! | Data or size | [`contents`] | Versions, events, quotas, and the chunk maps of snapshots |
//! | A name | [`dir`] | Versions, events, and hard links under quotas |
//! | A new inode | [`dir::put_unfinished`] or [`dir::put_finished`] | Versions, events and quotas |
//! | Any inode | [`dir::put`] | Quotas |
//!
//! `apply::attempt` settles what they have noted, and `Tx::commit` saves the other rows for snapshots.
//! [`orphan`] and [`relocate`] write chunk maps directly, because they change nothing that a reader sees.
//! A change of a mode or an owner must call `finished::before_access_change` itself.
//! A command that changes a flat bucket's keys must be listed in `tracking/events/objects.rs`.

pub(crate) mod chunk;
pub(crate) mod contents;
pub(crate) mod dir;
pub(crate) mod map;
pub(crate) mod orphan;
pub(crate) mod paths;
pub(crate) mod read_time;
pub(crate) mod relocate;
pub mod rules;
pub(crate) mod xattr;

/// The right to write a row with a `FileKey`. Its field is private, so no other folder can make one.
pub(crate) struct Permit(());

const PERMIT: Permit = Permit(());
