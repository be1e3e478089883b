//! The administration API, with errors as CSI status codes.

use crate::Result;
use crate::server::waiting_for;
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api;
use std::path::PathBuf;
use tonic::{Code, Status};

pub use holdfast_objstore_proto::csi::MOUNT_TOKEN_PREFIX;

pub struct Cluster {
    pub addresses: Vec<String>,
    /// It is read for each connection, so a renewed token needs no restart. `None`: the environment has the token.
    pub token_file: Option<PathBuf>,
}

pub struct Admin {
    client: Client,
    description: String,
}

impl Cluster {
    pub(crate) fn description(&self) -> String {
        format!("the Holdfast cluster at {}", self.addresses.join(","))
    }

    pub(crate) async fn connect(&self) -> Result<Admin> {
        waiting_for(format!("a connection to {}", self.description()));
        let client = Client::by_addresses(self.addresses.clone(), self.token_file.as_deref()).await.map_err(status_of)?;
        Ok(Admin { client, description: self.description() })
    }
}

impl Admin {
    pub async fn call<R: api::Rpc>(&mut self, request: R) -> Result<R::Reply> {
        waiting_for(format!("{} to answer {}", self.description, R::PATH.rsplit('/').next().unwrap_or_default()));
        self.client.call(request).await.map_err(status_of)
    }

    /// `None` if the bucket or the snapshot does not exist.
    pub async fn find<R: api::Rpc>(&mut self, request: R) -> Result<Option<R::Reply>> {
        without(Code::NotFound, self.call(request).await)
    }
}

/// Turns one kind of error into `None`.
pub fn without<T>(code: Code, outcome: Result<T>) -> Result<Option<T>> {
    match outcome {
        Err(status) if status.code() == code => Ok(None),
        outcome => outcome.map(Some),
    }
}

fn status_of(error: anyhow::Error) -> Status {
    error.downcast::<api::Error>().map_or_else(|error| Status::unavailable(format!("{error:#}")), Status::from)
}
