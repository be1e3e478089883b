//! Reading and raising the format level.

use crate::service::effects::Effect;
use crate::service::{Service, SessionStatus};
use holdfast_meta_core::format_level;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::meta::{Command, MetaError, MetaResult};
use tokio::sync::OwnedRwLockWriteGuard;

impl Service {
    /// The level in the committed metadata.
    pub fn format_level(&self) -> MetaResult<FormatLevel> {
        self.core.view_applied(|kv| format_level(kv).map(Ok))
    }

    /// Keeps older releases from opening a session while the guard lives. Also returns the open sessions that may not support `level`.
    pub async fn exclude_older_sessions(&self, level: FormatLevel) -> (OwnedRwLockWriteGuard<()>, Vec<SessionStatus>) {
        let guard = self.core.older_sessions.clone().write_owned().await;
        let mut sessions = self.sessions();
        sessions.retain(|session| session.caller.as_ref().is_none_or(|caller| !caller.release.supports(level)));
        (guard, sessions)
    }

    /// Durably raises the metadata to at least `level`, then publishes the result through [`crate::Config::level`].
    pub async fn raise_format_level(&self, level: FormatLevel) -> MetaResult<()> {
        if level > FormatLevel::NEWEST {
            return Err(MetaError::Invalid(format!("format level {level} is unknown; the newest is {}", FormatLevel::NEWEST)));
        }
        if level > self.format_level()? {
            self.core.propose_own(Command::RaiseFormatLevel { level: level.0 }).await?;
            self.core.effects.publish(Effect::AccountsChanged);
        }
        self.core.config.level.raise(self.format_level()?);
        Ok(())
    }
}
