//! How the service treats each command that a session submits.

use crate::service::effects::Leaves;
use holdfast_objstore_proto::meta::{Change, Command, HistoryChange, QuotaChange, RangeContent, Sender, VersionChange};

#[derive(Clone, Copy)]
pub(crate) struct Class {
    /// It makes the state grow, and is refused while the metadata has no space.
    pub grows: bool,
    pub leaves: Leaves,
    /// It finds its inodes by a path, which a change of a directory above can alter until the command is applied.
    pub by_path: bool,
}

impl Class {
    /// `None` for a command that belongs to the service or has a call of its own.
    pub fn of(command: &Command) -> Option<Self> {
        use Command as C;
        use Leaves::{Nothing, Orphans, Stripes};
        let by_inode = |leaves| Self { grows: false, leaves, by_path: false };
        let by_path = |leaves| Self { by_path: true, ..by_inode(leaves) };
        let class = match command {
            C::GrantStripes { .. } | C::GrantInodes { .. } => by_inode(Nothing),
            C::Unlink { .. } | C::Rmdir { .. } | C::Rename { .. } | C::SetAttr { .. } => by_inode(Nothing),
            C::SetAttrAs { .. } | C::Quota(QuotaChange::NoteGatewayUser { .. }) => by_inode(Nothing),
            C::Create { .. } | C::Link { .. } | C::CreateBucket { .. } | C::CreateUpload { .. } => by_inode(Nothing).growing(true),
            C::Truncate { .. } | C::DeleteBucket { .. } | C::AbortUpload { .. } => by_inode(Orphans),
            // A Publish is never refused for space: its number must be used up, and its data has met the limits of the OSDs.
            C::Publish(_) | C::Write(..) | C::DiscardStripes { .. } => by_inode(Stripes),
            C::PutPart { .. } => by_inode(Stripes).growing(true),
            C::PutObject(_) => by_path(Stripes).growing(true),
            C::CompleteUpload { .. } => by_path(Orphans).growing(true),
            C::DeleteObject { .. } | C::DeleteObjectWithAgent { .. } => by_path(Orphans),

            // Neither is a Batch, because the mount has acknowledged its steps.
            C::Batch(steps) if steps.iter().any(|step| matches!(step.change, Change::Empty { .. })) => by_inode(Orphans),
            C::Batch(_) => by_inode(Stripes),
            C::CreateUnnamed { .. } | C::NoteReads { .. } => by_inode(Nothing).growing(true),
            C::SetXattr(change) => by_inode(Nothing).growing(change.value.is_some()),
            C::ChangeRange(change) => by_inode(Stripes).growing(matches!(change.content, RangeContent::Copy { .. })),
            C::SetObjectHeader { value, .. } => by_path(Nothing).growing(value.is_some()),
            C::PutObjectWithUmask(..) => by_path(Stripes).growing(true),
            C::CompleteUploadWithUmask { .. } => by_path(Orphans).growing(true),

            C::RenameWithWhiteout { .. } => by_inode(Nothing),
            C::Events(change) if command.sender() == Sender::Unscoped => by_inode(Nothing).growing(change.starts_recording().is_some()),
            C::Restore(_) => by_inode(Orphans).growing(true),
            // Locks must take effect, and rules must be able to free space, even while the metadata has none.
            C::Protect { .. } => by_inode(Nothing),
            C::ChangeVersion { change: VersionChange::Delete { .. }, .. } | C::Expire(_) => by_path(Orphans),
            C::ChangeVersion { change, .. } if change.is_restore() => by_path(Nothing).growing(true),
            C::History(HistoryChange::WriteRefused(_)) => by_inode(Nothing),
            C::ChangeVersion { change, .. } => by_path(Nothing).growing(matches!(change, VersionChange::Header { value: Some(_), .. })),
            _ => {
                debug_assert!(matches!(command.sender(), Sender::Service | Sender::ServiceForSession), "a session's command needs a class");
                return None;
            }
        };
        Some(class)
    }

    fn growing(self, grows: bool) -> Self {
        Self { grows, ..self }
    }
}
