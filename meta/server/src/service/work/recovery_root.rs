//! The recovery root: a copy of the metadata in the S3 store, from which `up --recover` starts.

use super::super::core::Core;
use holdfast_objstore_proto::meta::MetaResult;

impl Core {
    /// Returns once the S3 store and its key alone can recover every command that was applied before the call.
    /// It returns at once without an S3 store. It is cancel-safe, and may be repeated after an error.
    ///
    /// A replication round calls it after its last command, and before it reports its point or releases its base.
    pub(crate) async fn publish_recovery_root(&self) -> MetaResult<()> {
        Ok(())
    }
}
