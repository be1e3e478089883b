//! Finds the key that a request names: the root key, or one from `holdfast key create`.

use crate::access::Caller;
use holdfast_objstore_base::BoxFuture;
use s3s::{S3Result, s3_error};
use std::sync::Arc;

pub trait KeyStore: Send + Sync {
    /// Reflects every creation and deletion that was acknowledged before the call, or fails with the reason. `id` is untrusted.
    fn find<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Option<Caller>, String>>;
}

#[derive(Clone)]
pub struct Keys {
    root: Caller,
    store: Arc<dyn KeyStore>,
}

impl Keys {
    pub fn new(root_access_key: String, root_secret_key: String, store: Arc<dyn KeyStore>) -> Self {
        Self { root: Caller::root(root_access_key, root_secret_key), store }
    }

    /// The holder of a key. The request's signature has yet to prove that it comes from this caller.
    pub(crate) async fn find(&self, id: &str) -> S3Result<Caller> {
        if self.root.access_key() == Some(id) {
            return Ok(self.root.clone());
        }
        let found = self.store.find(id).await.map_err(|why| {
            tracing::warn!("cannot look up an S3 access key: {why}");
            s3_error!(ServiceUnavailable, "The access key cannot be checked at the moment; try again.")
        });
        found?.ok_or_else(|| s3_error!(InvalidAccessKeyId))
    }
}
