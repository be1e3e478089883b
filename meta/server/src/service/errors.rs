//! The errors of the log and of the state, as a caller of the service sees them.

use holdfast_meta_core::StateError;
use holdfast_meta_log::Error as LogError;
use holdfast_objstore_proto::meta::MetaError;

pub(crate) fn log_error(e: LogError) -> MetaError {
    match e {
        LogError::NotLeader { .. } | LogError::Unconfirmed => MetaError::NotLeader,
        LogError::OutcomeUnknown => MetaError::OutcomeUnknown(e.to_string()),
        LogError::Refused(why) => MetaError::Retry(why),
        LogError::Failed(why) => MetaError::Failed(why),
        _ => MetaError::Failed(e.to_string()),
    }
}

pub(crate) fn state_error(e: StateError) -> MetaError {
    MetaError::Failed(e.reason)
}
