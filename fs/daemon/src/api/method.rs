//! Ties a request to its path, its reply and their encodings.

use super::{Kind, Result};
use prost::Message;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The request of one method.
pub trait Rpc: Serialize + DeserializeOwned + Send + Sync + 'static {
    type Reply: Serialize + DeserializeOwned + Send + 'static;
    const PATH: &'static str;
    const REQUEST: Codec<Self>;
    const REPLY: Codec<Self::Reply>;
}

/// Implements [`Rpc`]. Each type follows the name of its [`Codec`].
macro_rules! rpc {
    ($path:expr, $request_codec:ident $request:ty => $reply_codec:ident $reply:ty) => {
        impl $crate::api::Rpc for $request {
            type Reply = $reply;
            const PATH: &'static str = $path;
            const REQUEST: $crate::api::Codec<Self> = $crate::api::Codec::$request_codec();
            const REPLY: $crate::api::Codec<$reply> = $crate::api::Codec::$reply_codec();
        }
    };
}
pub(crate) use rpc;

pub struct Codec<T> {
    pub encode: fn(&T) -> Vec<u8>,
    pub decode: fn(&[u8]) -> Result<T>,
}

impl<T: Message + Default> Codec<T> {
    pub const fn protobuf() -> Self {
        Self { encode: T::encode_to_vec, decode: |bytes| T::decode(bytes).map_err(malformed) }
    }
}

impl<T: Serialize + DeserializeOwned> Codec<T> {
    /// For messages that only nodes exchange. Such a message cannot gain a field once it is released.
    pub const fn postcard() -> Self {
        Self {
            encode: |message| postcard::to_vec(message).expect("the message has a fixed shape"),
            decode: |bytes| postcard::from_bytes(bytes).map_err(malformed),
        }
    }

    /// For documents that are defined as JSON. One with a path that is not UTF-8 is sent as `null`, which the receiver refuses.
    pub const fn json() -> Self {
        Self {
            encode: |message| serde_json::to_value(message).unwrap_or_default().to_string().encode_to_vec(),
            decode: |bytes| serde_json::from_str(&String::decode(bytes).map_err(malformed)?).map_err(malformed),
        }
    }
}

pub(crate) fn malformed(why: impl std::fmt::Display) -> super::Error {
    Kind::Invalid.because(format!("the message is malformed: {why}"))
}
