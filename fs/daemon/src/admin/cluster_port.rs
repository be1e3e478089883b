//! The administration API on the cluster port. A call's token is checked before its message is read.
//!
//! The leader checks the token of every call, so a revocation applies at once, also on open connections. The only exception is the status
//! of a node without a leader, which the operator needs most.

use super::access::{Caller, TokenHolder};
use super::control::Cluster;
use super::{audit, methods, server};
use crate::api::{self, Rpc};
use crate::node::member::Member;
use crate::node::member::grpc::Peer;
use crate::node::member::tokens::{copies_keys, expiry_warning, replicated_ids};
use crate::unary::{self, HttpRequest, HttpResponse};
use holdfast_objstore_proto::cluster::TokenEntry;
use holdfast_objstore_rpc::token::Token;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tonic::Status;
use tonic::codegen::http::HeaderValue;

/// A node that is cut off may still believe in its leader. The caller then tries another node.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
const STOPPING: &str = "the node is stopping";
/// The methods that only observe the answering process.
const WITHOUT_LEADER: [&str; 3] = [api::GetStatusRequest::PATH, api::GetMetricsRequest::PATH, api::GetActivityRequest::PATH];

/// Serves the API if the process is a member. Calls run on the calling thread, which keeps them from delaying heartbeats.
pub fn attach(control: &Arc<Cluster>) {
    let Some(member) = control.node.mode.member() else { return };
    let (control, main, strangers) = (Arc::downgrade(control), Handle::current(), Arc::new(audit::Strangers::default()));
    member.api.get_or_init(|| {
        Box::new(move |request| {
            let (control, strangers, mut call) = (control.clone(), strangers.clone(), JoinSet::new());
            // The set ends the task when the caller goes away.
            call.spawn_on(
                async move {
                    let Some(control) = control.upgrade() else { return api::not_started(STOPPING).into_http() };
                    answer(&control, &strangers, request).await
                },
                &main,
            );
            Box::pin(
                async move { call.join_next().await.and_then(Result::ok).unwrap_or_else(|| Status::unavailable(STOPPING).into_http()) },
            )
        })
    });
}

async fn answer(control: &Arc<Cluster>, strangers: &audit::Strangers, request: HttpRequest) -> HttpResponse {
    let path = request.uri().path();
    let (Ok(_), Some(member), Some(peer)) = (methods::find(path), control.node.mode.member(), request.extensions().get::<Peer>()) else {
        return unary::no_such_method();
    };

    let (peer, address) = (peer.clone(), peer.address.ip().to_canonical());
    let needs_leader = !(WITHOUT_LEADER.contains(&path) && request.headers().contains_key(api::WITHOUT_LEADER));
    let token = bearer(&request);
    let changes_token = [api::RevokeTokenRequest::PATH, api::SetTokenBucketsRequest::PATH].contains(&path);

    let holder = async {
        let (mut holder, warning) = identify(member, &token?, address, needs_leader).await?;
        if changes_token {
            holder.map = Arc::new(member.map_with_present_names().await.map_err(|error| Status::unavailable(error.to_string()))?);
        }
        Ok::<_, Status>((holder, warning.and_then(|warning| HeaderValue::try_from(warning).ok())))
    };

    match holder.await {
        Ok((holder, warning)) => {
            peer.keep_connected();
            let mut response = server::answer(methods::Process { control: control.clone(), caller: Caller::Token(holder) }, request).await;
            if let Some(warning) = warning {
                response.headers_mut().insert(api::WARNING, warning);
            }
            response
        }
        Err(status) => {
            if status.code() == tonic::Code::Unauthenticated {
                strangers.refused(address, status.message());
            }
            status.into_http()
        }
    }
}

/// The holder of an admin token, and a warning if the token expires soon.
pub(super) async fn identify(
    member: &Member,
    token: &Token,
    address: IpAddr,
    needs_leader: bool,
) -> Result<(TokenHolder, Option<String>), Status> {
    let entry = check(member, token, needs_leader).await?;
    let rights = entry.admin_rights().ok_or_else(|| Status::unauthenticated("this is not an admin token"))?.clone();
    let warning = expiry_warning(token.id, &entry).map(|warning| warning.to_string());
    let is_mounts_only = entry.is_mounts_only();
    let replicated = entry.replicated_buckets().map(replicated_ids);
    let copies_keys = copies_keys(&entry);
    Ok((
        TokenHolder { id: token.id, is_mounts_only, replicated, copies_keys, name: entry.name, rights, address, map: member.map() },
        warning,
    ))
}

fn bearer(request: &HttpRequest) -> Result<Token, Status> {
    let header = request.headers().get("authorization").and_then(|value| value.to_str().ok()?.split_once(' '));
    let Some((_, text)) = header.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")) else {
        return Err(Status::unauthenticated("the call needs the metadata \"authorization: Bearer TOKEN\", with an admin token"));
    };
    Token::parse(text).map_err(|error| Status::unauthenticated(error.to_string()))
}

async fn check(member: &Member, token: &Token, needs_leader: bool) -> Result<TokenEntry, Status> {
    let why = if member.node.client().has_leader() {
        match tokio::time::timeout(CHECK_TIMEOUT, member.node.check_admin_token(token.id, token.secret.hash())).await {
            Ok(Ok(verdict)) => return verdict.map_err(Status::unauthenticated),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the leader does not answer".into(),
        }
    } else {
        "the node knows no leader".into()
    };
    let entry = if needs_leader { None } else { member.check_admin_token_locally(token).await };
    entry.ok_or_else(|| api::not_started(why))
}
