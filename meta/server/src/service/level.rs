//! Reading and raising the format level.

use super::Service;
use holdfast_meta_core::format_level;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::meta::{Command, MetaError, MetaResult};

impl Service {
    /// The level in the committed metadata.
    pub fn format_level(&self) -> MetaResult<FormatLevel> {
        self.core.view_applied(|kv| format_level(kv).map(Ok))
    }

    /// Durably raises the metadata to at least `level`, then publishes the result through [`crate::Config::level`].
    pub async fn raise_format_level(&self, level: FormatLevel) -> MetaResult<()> {
        if level > FormatLevel::NEWEST {
            return Err(MetaError::Invalid(format!("format level {level} is unknown; the newest is {}", FormatLevel::NEWEST)));
        }
        // A level-1 log must not contain this command: the first release cannot decode it.
        if level > self.format_level()? {
            self.core.propose_own(Command::RaiseFormatLevel { level: level.0 }).await?;
        }
        self.core.config.level.raise(self.format_level()?);
        Ok(())
    }
}
