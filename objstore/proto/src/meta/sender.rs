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

    /// The lowest format level whose releases can decode and replay the command.
    pub fn level(&self) -> FormatLevel {
        self.sender_and_level().1
    }

    fn sender_and_level(&self) -> (Sender, FormatLevel) {
        use Sender::{Mount, Service, ServiceForSession, Unscoped};
        use {Command as C, FormatLevel as L};
        match self {
            C::DiscardStripes { stripes } if !stripes.iter().all(|stripe| stripe.is_external()) => (Mount, L::V3),
            C::Write(..) | C::Truncate { number: super::ANY_NUMBER, .. } => (Mount, L::V5),
            C::Batch(steps) => (Mount, steps.iter().map(|step| step.change.level()).max().unwrap_or(L::V2)),
            C::GrantStripes { .. } | C::GrantInodes { .. } | C::DiscardStripes { .. } | C::Publish(_) => (Mount, L::V1),
            C::Create { .. } | C::Link { .. } | C::Unlink { .. } | C::Rmdir { .. } | C::Rename { .. } => (Mount, L::V1),
            C::SetAttr { .. } | C::Truncate { .. } => (Mount, L::V1),
            C::SetAttrAs { .. } => (Mount, L::V9),
            C::CreateUnnamed { .. } | C::SetXattr(_) | C::ChangeRange(_) => (Mount, L::V2),
            C::RenameWithWhiteout { .. } => (Mount, L::V3),

            C::CreateBucket { code, .. } if code.needs_level_3() => (Unscoped, L::V3),
            C::CreateBucket { .. } | C::DeleteBucket { .. } | C::PutObject(_) | C::DeleteObject { .. } => (Unscoped, L::V1),
            C::CreateUpload { .. } | C::PutPart { .. } | C::CompleteUpload { .. } | C::AbortUpload { .. } => (Unscoped, L::V1),
            C::SetObjectHeader { .. } | C::PutObjectWithUmask(..) | C::CompleteUploadWithUmask { .. } => (Unscoped, L::V2),
            C::ChangeVersion { change: super::VersionChange::Restore { .. }, .. } => (Unscoped, L::V6),
            C::ChangeVersion { change: super::VersionChange::RestoreAs { .. }, .. } => (Unscoped, L::V7),
            C::Restore(_) | C::Protect { .. } | C::ChangeVersion { .. } | C::Expire(_) => (Unscoped, L::V3),

            C::DeleteObjectWithAgent { .. } => (Unscoped, L::V7),
            C::Events(change) if change.shows_metadata() => (Unscoped, L::V7),
            C::Events(change) if matches!(**change, crate::events::EventChange::SetRules { .. }) => (Unscoped, L::V6),
            C::Events(_) => (Service, L::V6),

            C::OpenSession { .. } | C::CloseSession | C::Pack(_) | C::Relocate(_) => (ServiceForSession, L::V1),
            C::RelocateUnshared(_) => (ServiceForSession, L::V9),
            C::OpenLeasedSession { lease, .. } if lease.scope.is_read_only() => (ServiceForSession, L::V8),
            C::ChangeLease { change: super::LeaseChange::Linger(_) | super::LeaseChange::Resume, .. } => (Service, L::V9),
            C::ChangeLease { .. } => (Service, L::V8),
            C::OpenLeasedSession { .. } => (ServiceForSession, L::V2),
            C::Replication(_, change) if change.needs_level_7() => (ServiceForSession, L::V7),
            C::Repack(_) | C::Replication(..) => (ServiceForSession, L::V5),

            C::Evict { .. } | C::ReapOrphan { .. } | C::ForgetStripes { .. } | C::SwapStripe { .. } => (Service, L::V1),
            C::Restage { .. } | C::RaiseIncarnation { .. } => (Service, L::V1),
            C::RaiseFormatLevel { .. } | C::UpdateMap(_) | C::CreateAccessKey(_) | C::DeleteAccessKey { .. } => (Service, L::V2),
            C::ReapOrphans { .. } | C::SetRepairShare(_) | C::RecordScan(_) | C::ChangeCodes(_) | C::SetUnconfirmed(_) => (Service, L::V3),
            C::Quota(super::QuotaChange::Release { .. }) => (Service, L::V9),
            C::Quota(super::QuotaChange::NoteGatewayUser { .. }) => (Unscoped, L::V9),
            C::Quota(super::QuotaChange::SetOwners { .. } | super::QuotaChange::CountOwners { .. }) => (Service, L::V8),
            C::Snapshot(_) | C::Hold(_) | C::Quota(_) | C::ReportClock { .. } => (Service, L::V3),
            C::S3(crate::access::S3Change::ReplaceKey { .. } | crate::access::S3Change::CopyKeys(..)) => (Service, L::V6),
            C::S3(_) | C::Bucket(super::BucketChange::CloneAsTree { .. }) => (Service, L::V5),
            C::History(super::HistoryChange::WriteRefused(_)) => (Mount, L::V7),
            C::History(_) => (Service, L::V6),
            C::Bucket(_) => (Service, L::V4),
            C::SetDiskRecords(_) => (Service, L::V6),
            C::ChangeTopology(crate::topology::TopologyChange::BucketFastClass(..)) => (Service, L::V9),
            C::SetOutagePolicy(_) | C::ChangeTopology(_) => (Service, L::V5),
        }
    }
}
