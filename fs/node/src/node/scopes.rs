//! Scoped tokens on a node: their creation, and the questions that its OSDs ask the leader about them.

use super::{Leader, Node};
use crate::link::Link;
use crate::wire::{Call, Reply};
use holdfast_meta_manager::{Answer, Error, NewScopedToken, Request, Result};
use holdfast_objstore_base::{BoxFuture, exec};
use holdfast_objstore_client::remote::ScopeSource;
use holdfast_objstore_proto::cluster::TokenId;
use holdfast_objstore_proto::scope::{Permit, Question, Scope};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::runtime::Handle;

/// Below the first timeout of a shard request, and above the length of an election.
const QUESTION_TIMEOUT: Duration = Duration::from_millis(3500);

pub(super) struct LeaderScopes {
    link: Weak<Link>,
    /// The link's connections belong on this runtime.
    control: Handle,
    /// The last question got no answer. Further ones then fail at once while no leader is known.
    is_cut_off: AtomicBool,
}

impl LeaderScopes {
    pub fn new(link: &Arc<Link>, control: Handle) -> Self {
        Self { link: Arc::downgrade(link), control, is_cut_off: AtomicBool::new(false) }
    }
}

impl ScopeSource for LeaderScopes {
    fn scope(&self, token: TokenId) -> Option<Arc<Scope>> {
        self.link.upgrade()?.map.get().scope_of(token).cloned()
    }

    fn ask(&self, token: TokenId, question: Question) -> BoxFuture<'_, Result<Permit, String>> {
        Box::pin(async move {
            let link = self.link.upgrade().ok_or("the node is shutting down")?;
            if self.is_cut_off.load(Ordering::Relaxed) && link.leader.get().address.is_none() {
                return Err("the node knows no leader".into());
            }
            let asked = self.control.spawn(async move {
                tokio::time::timeout(QUESTION_TIMEOUT, link.call_leader(Call::Permit { token, question }, QUESTION_TIMEOUT)).await
            });
            let answer = asked.await;
            self.is_cut_off.store(!matches!(answer, Ok(Ok(_))), Ordering::Relaxed);
            match answer {
                Ok(Ok(Ok(Reply::Permit(permit)))) => Ok(permit),
                Ok(Ok(Err(error))) => Err(error.to_string()),
                _ => Err("no leader answered in time".into()),
            }
        })
    }
}

impl Node {
    /// Refused wherever the scope could not be enforced.
    pub async fn create_scoped_token(&self, token: NewScopedToken) -> Result<TokenId> {
        if self.client.objects().external().is_some() {
            let why =
                "mounts reach the S3 store with their own credentials, so a token cannot be limited to buckets, to reading or in time";
            return Err(Error::Refused(why.into()));
        }
        self.ask_for_token(Request::CreateScopedToken(token)).await
    }

    /// A scoped token whose mounts refuse changes by root.
    pub async fn create_root_squash_token(&self, token: NewScopedToken) -> Result<TokenId> {
        if self.client.objects().external().is_some() {
            let why = "--root-squash makes a scoped token, and a cluster with an S3 store has none; mount with -o ro where users have sudo";
            return Err(Error::Refused(why.into()));
        }

        self.ask_for_token(Request::CreateRootSquashToken(token)).await
    }

    async fn ask_for_token(&self, request: Request) -> Result<TokenId> {
        match self.ask(request).await? {
            Answer::Token(id) => Ok(id),
            _ => Err(Error::Unavailable("a node sent a reply of the wrong type".into())),
        }
    }

    pub(super) async fn permit(&self, leader: Arc<Leader>, token: TokenId, question: Question) -> Result<Permit> {
        let Some(scope) = self.client.map().scope_of(token).cloned() else {
            return Err(Error::Refused(format!("token {} is revoked or has expired", token.0)));
        };
        // Reading the metadata database can block.
        let answer = self.data.spawn(exec::background(async move { leader.background.service.permit(token, &scope, question) }));
        Ok(answer.await.map_err(|e| Error::Unavailable(format!("the request was interrupted: {e}")))??)
    }
}
