//! The labels under which the service and its remote clients time metadata calls.

use crate::remote::wire::Call;
use crate::{Guess, MetaError};
use holdfast_objstore_proto::meta::Command;

holdfast_objstore_base::timed_operations! {
    pub enum Timed {
        Lookup = "lookup",
        Getattr = "getattr",
        Acquire = "acquire",
        Readdir = "readdir",
        Extents = "extents",
        Resolve = "resolve",
        List = "list",
        Create = "create",
        Remove = "remove",
        Rename = "rename",
        Setattr = "setattr",
        Publish = "publish",
        Batch = "batch",
        PutObject = "put_object",
        OtherCommand = "other_command",
    }
}

impl Timed {
    /// `None` for the reads that never wait for another session, and for lock tests, which wait on purpose.
    pub fn of(call: &Call) -> Option<Self> {
        Some(match call {
            Call::Submit(command) | Call::SubmitFor(command, _) => Self::of_command(command),
            Call::Lookup { .. } | Call::LookupWithMap { .. } => Self::Lookup,
            Call::Getattr(_) | Call::Stat(_) => Self::Getattr,
            Call::Acquire(..) | Call::Claim(..) | Call::Prefetch(_, crate::Use::Write) => Self::Acquire,
            Call::Prefetch(..) | Call::MapPage(_) => Self::Extents,
            Call::Readdir { .. } | Call::DirPage(_) => Self::Readdir,
            Call::Extents { .. } | Call::MapPart { .. } | Call::ReadMap { .. } | Call::NextChunk { .. } => Self::Extents,
            Call::Resolve { .. } | Call::Version { .. } | Call::Locate(_, Some(_)) => Self::Resolve,
            Call::Guess(Guess::Attributes { .. }) => Self::Getattr,
            Call::Guess(Guess::Upgrades { .. } | Guess::Opens { .. }) => Self::Acquire,
            Call::Guess(Guess::Listings { .. }) => Self::Readdir,
            Call::List { .. } => Self::List,
            _ => return None,
        })
    }

    pub fn of_command(command: &Command) -> Self {
        match command {
            Command::Create { .. } | Command::CreateUnnamed { .. } | Command::Link { .. } => Self::Create,
            Command::Unlink { .. } | Command::Rmdir { .. } | Command::DeleteObject { .. } => Self::Remove,
            Command::DeleteObjectWithAgent { .. } => Self::Remove,
            Command::Rename { .. } | Command::RenameWithWhiteout { .. } => Self::Rename,
            Command::SetAttr { .. } | Command::SetAttrAs { .. } | Command::SetXattr(_) | Command::Truncate { .. } => Self::Setattr,
            Command::Publish(_) | Command::Write(..) => Self::Publish,
            Command::Batch(_) => Self::Batch,
            Command::PutObject(_) | Command::PutObjectWithUmask(..) | Command::PutPart { .. } => Self::PutObject,
            _ => Self::OtherCommand,
        }
    }
}

/// Errors such as `NotFound` are ordinary answers. `NotLeader` only makes the client send its call again.
pub fn is_failure(error: &MetaError) -> bool {
    use MetaError::{Evicted, Failed, NoSpace, OutcomeUnknown, PublishRefused, Retry};
    matches!(error, Failed(_) | OutcomeUnknown(_) | Retry(_) | Evicted | NoSpace | PublishRefused(_))
}
