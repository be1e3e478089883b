//! Why an administrative request failed: a sentence for people, and a kind for programs.

use holdfast_meta_client::MetaError;
use holdfast_objstore_base::level::NeedsLevel;
use serde::{Deserialize, Serialize};
use std::fmt;
use tonic::Code;

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Error {
    pub kind: Kind,
    pub message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    Invalid,
    NotFound,
    Exists,
    /// The request is outside the caller's rights.
    Denied,
    Full,
    /// The request may have taken effect, and may succeed later.
    Unavailable,
    /// The cluster's state does not allow the request.
    #[serde(other)]
    Refused,
}

const CODES: [(Kind, Code); 6] = [
    (Kind::Invalid, Code::InvalidArgument),
    (Kind::NotFound, Code::NotFound),
    (Kind::Exists, Code::AlreadyExists),
    (Kind::Denied, Code::PermissionDenied),
    (Kind::Full, Code::ResourceExhausted),
    (Kind::Unavailable, Code::Unavailable),
];

impl Kind {
    /// Gives this kind to an error that has none.
    pub fn of(self, error: anyhow::Error) -> anyhow::Error {
        self.because(format!("{error:#}")).into()
    }

    pub fn because(self, message: impl Into<String>) -> Error {
        Error { kind: self, message: message.into() }
    }
}

impl Error {
    /// Has the kind of `cause`, and a sentence of its own.
    pub fn caused_by(cause: &MetaError, message: impl Into<String>) -> Error {
        let kind = match cause {
            MetaError::Invalid(_) | MetaError::NameTooLong => Kind::Invalid,
            MetaError::NotFound | MetaError::NoSuchBucket => Kind::NotFound,
            MetaError::Exists | MetaError::BucketExists => Kind::Exists,
            MetaError::NoSpace | MetaError::QuotaExceeded | MetaError::OverQuota(_) => Kind::Full,
            MetaError::NotLeader | MetaError::OutcomeUnknown(_) | MetaError::Retry(_) | MetaError::Evicted => Kind::Unavailable,
            _ => Kind::Refused,
        };
        kind.because(message)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}

impl From<String> for Error {
    fn from(message: String) -> Error {
        Kind::Refused.because(message)
    }
}

impl From<NeedsLevel> for Error {
    fn from(refusal: NeedsLevel) -> Self {
        refusal.to_string().into()
    }
}

impl From<&str> for Error {
    fn from(message: &str) -> Error {
        Kind::Refused.because(message)
    }
}

impl From<MetaError> for Error {
    fn from(error: MetaError) -> Error {
        Error::caused_by(&error, error.to_string())
    }
}

impl From<holdfast_fs_node::Error> for Error {
    fn from(error: holdfast_fs_node::Error) -> Error {
        let kind = if matches!(error, holdfast_fs_node::Error::Refused(_)) { Kind::Refused } else { Kind::Unavailable };
        kind.because(error.to_string())
    }
}

impl From<tokio::task::JoinError> for Error {
    fn from(error: tokio::task::JoinError) -> Error {
        match error.is_cancelled() {
            true => Kind::Unavailable.because("the node is stopping; try again"),
            false => error.to_string().into(),
        }
    }
}

/// Keeps the kind of the cause.
impl From<anyhow::Error> for Error {
    fn from(error: anyhow::Error) -> Error {
        let cause = (error.downcast_ref::<Error>().cloned())
            .or_else(|| error.downcast_ref::<MetaError>().cloned().map(Error::from))
            .or_else(|| error.downcast_ref::<holdfast_fs_node::Error>().cloned().map(Error::from));
        cause.map_or(Kind::Refused, |cause| cause.kind).because(format!("{error:#}"))
    }
}

impl From<Error> for tonic::Status {
    fn from(Error { kind, message }: Error) -> tonic::Status {
        tonic::Status::new(CODES.iter().find(|(known, _)| *known == kind).map_or(Code::FailedPrecondition, |(_, code)| *code), message)
    }
}

impl From<tonic::Status> for Error {
    fn from(status: tonic::Status) -> Error {
        CODES.iter().find(|(_, code)| *code == status.code()).map_or(Kind::Refused, |(kind, _)| *kind).because(status.message())
    }
}
