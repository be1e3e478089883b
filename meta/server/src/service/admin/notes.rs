//! The subjects of the warnings that the service keeps in memory for the status.

/// Each has at most one warning.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Note {
    LostSmallWrites,
    RecoveryRootOutdated,
}
