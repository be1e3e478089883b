//! Who may send each command, and from which format level on. The match is exhaustive, so a new command needs a decision here.

use super::Command;
use holdfast_objstore_base::level::FormatLevel;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sender {
    /// Any session, even that of a scoped token.
    Mount,
    /// A session without a scope, such as that of a gateway or an administrator.
    Unscoped,
    /// The service, in the name of a session.
    ServiceForSession,
    /// The service in its own name. `apply` refuses the command from any other session.
    Service,
}

impl Command {
    pub fn sender(&self) -> Sender {
        self.sender_and_level().0
    }

    /// The lowest served level at which every voter can decode and replay the command.
    pub fn level(&self) -> FormatLevel {
        self.sender_and_level().1
    }

    fn sender_and_level(&self) -> (Sender, FormatLevel) {
        use Sender::{Mount, Service, ServiceForSession, Unscoped};
        use {Command as C, FormatLevel as L};
        match self {
            C::GrantStripes { .. } | C::GrantInodes { .. } | C::DiscardStripes { .. } | C::Publish(_) | C::Write(..) => (Mount, L::V9),
            C::Create { .. } | C::CreateUnnamed { .. } | C::Link { .. } | C::Unlink { .. } | C::Rmdir { .. } => (Mount, L::V9),
            C::Rename { .. } | C::RenameWithWhiteout { .. } | C::Batch(_) | C::ChangeRange(_) => (Mount, L::V9),
            C::SetAttr { .. } | C::SetAttrAs { .. } | C::Truncate { .. } | C::SetXattr(_) => (Mount, L::V9),
            C::History(super::HistoryChange::WriteRefused(_)) => (Mount, L::V9),
            C::NoteReads { .. } => (Mount, L::V10),

            C::CreateBucket { .. } | C::DeleteBucket { .. } | C::PutObject(_) | C::PutObjectWithUmask(..) => (Unscoped, L::V9),
            C::DeleteObject { .. } | C::DeleteObjectWithAgent { .. } | C::SetObjectHeader { .. } => (Unscoped, L::V9),
            C::CreateUpload { .. } | C::PutPart { .. } | C::AbortUpload { .. } => (Unscoped, L::V9),
            C::CompleteUpload { .. } | C::CompleteUploadWithUmask { .. } => (Unscoped, L::V9),
            C::Restore(_) | C::Protect { .. } | C::ChangeVersion { .. } | C::Expire(_) => (Unscoped, L::V9),
            C::Events(change) if matches!(**change, crate::events::EventChange::SetRules { .. }) => (Unscoped, L::V9),
            C::Quota(super::QuotaChange::NoteGatewayUser { .. }) => (Unscoped, L::V9),

            C::OpenSession { .. } | C::OpenLeasedSession { .. } | C::CloseSession | C::Replication(..) => (ServiceForSession, L::V9),
            C::Pack(_) | C::Repack(_) | C::Relocate(_) | C::RelocateUnshared(_) => (ServiceForSession, L::V9),

            C::Evict { .. } | C::ChangeLease { .. } | C::RaiseIncarnation { .. } | C::RaiseFormatLevel { .. } => (Service, L::V9),
            C::ReapOrphan { .. } | C::ReapOrphans { .. } | C::ForgetStripes { .. } | C::SwapStripe { .. } => (Service, L::V9),
            C::Restage { .. } | C::RecordScan(_) | C::SetUnconfirmed(_) | C::ReportClock { .. } => (Service, L::V9),
            C::UpdateMap(_) | C::ChangeTopology(_) | C::SetDiskRecords(_) | C::SetOutagePolicy(_) => (Service, L::V9),
            C::ChangeCodes(super::CodeChange::Follow(_)) => (Service, L::V10),
            C::Quota(super::QuotaChange::SetBucket { .. }) => (Service, L::V10),
            C::SetRepairShare(_) | C::ChangeCodes(_) | C::Bucket(_) | C::Quota(_) => (Service, L::V9),
            C::Snapshot(_) | C::Hold(_) | C::History(_) | C::Events(_) => (Service, L::V9),
            C::S3(crate::access::S3Change::ReplaceWholeKey { .. } | crate::access::S3Change::NoteKeyUses(_)) => (Service, L::V10),
            C::CreateAccessKey(_) | C::DeleteAccessKey { .. } | C::S3(_) => (Service, L::V9),
        }
    }
}
