//! A field that a later release has added at the very end of a message.

use serde::{Deserialize, Deserializer, Serialize};

/// An older receiver ignores its bytes. A message of an older sender lacks them, and the field then has its default value.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Appended<T>(pub T);

impl<'de, T: Deserialize<'de> + Default> Deserialize<'de> for Appended<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self(T::deserialize(deserializer).unwrap_or_default()))
    }
}
