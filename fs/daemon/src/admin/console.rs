//! The console's files and its calls. The gateway serves them on the port of `--console`.
//!
//! A call is authenticated before its body is read, unless it is a step of a sign-in. It then passes the rights and the audit log like any
//! other. An S3 key is no credential here. The calls run on the main thread, so the status arrives when a disk hangs.

mod files;
pub mod json;
mod links;
pub mod sign_in;
pub mod tokens;

use super::access::Caller;
use super::control::Cluster;
use super::methods::{self, Process};
use super::{audit, cluster_port, page};
use crate::api::{self, Kind, Rpc};
use crate::node::call::Need;
use crate::node::{Audience, Status, causes};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_rpc::token::Token;
use holdfast_objstore_s3::{Console, ConsoleCall};
use hyper::StatusCode;
use links::Grant;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// A browser repeats a request at once, so a short memory is enough.
const CALL_IDS_MAX: usize = 1024;
/// The first temporary key of a single process waits for the disks, which store the sealing key.
const KEY_TIMEOUT: Duration = Duration::from_secs(15);
/// Administration lasts as long as the temporary S3 key of the same tab.
const SESSION: Duration = Duration::from_secs(12 * 3600);

/// What outlives the restarts of the gateway.
#[derive(Default)]
pub(crate) struct State {
    /// Set once the gateway serves the console.
    pub url: OnceLock<String>,
    links: links::Links,
    strangers: audit::Strangers,
    call_ids: Mutex<VecDeque<[u8; 32]>>,
}

impl State {
    /// A browser silently sends a request again if a reused connection closes before the answer.
    fn is_repetition(&self, id: &str) -> bool {
        let hash: [u8; 32] = Sha256::digest(id).into();
        let mut seen = self.call_ids.lock();
        if seen.contains(&hash) {
            return true;
        }
        seen.truncate(CALL_IDS_MAX - 1);
        seen.push_front(hash);
        false
    }
}

enum Failure {
    Unauthenticated(String),
    /// The call has not run, so the user may repeat it.
    NotStarted(String),
    Call(api::Error),
}

impl From<api::Error> for Failure {
    fn from(error: api::Error) -> Self {
        Failure::Call(error)
    }
}

impl Failure {
    fn reply(self) -> (StatusCode, Value) {
        match self {
            Failure::Unauthenticated(why) => (StatusCode::UNAUTHORIZED, json!({ "kind": "Unauthenticated", "message": why })),
            Failure::NotStarted(why) => (StatusCode::SERVICE_UNAVAILABLE, json!({ "kind": "NotStarted", "message": why })),
            Failure::Call(error) => {
                let status = match error.kind {
                    Kind::Invalid => StatusCode::BAD_REQUEST,
                    Kind::Denied => StatusCode::FORBIDDEN,
                    Kind::NotFound => StatusCode::NOT_FOUND,
                    Kind::Exists | Kind::Refused => StatusCode::CONFLICT,
                    Kind::Full => StatusCode::INSUFFICIENT_STORAGE,
                    Kind::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
                };
                (status, json!(error))
            }
        }
    }
}

struct Handler {
    control: Arc<Cluster>,
    main: Handle,
}

/// Its calls run on the calling thread.
pub(crate) fn handler(control: &Cluster) -> Arc<dyn Console> {
    Arc::new(Handler { control: Arc::new(control.clone()), main: Handle::current() })
}

impl Console for Handler {
    fn file(&self, name: &str) -> Option<(&'static str, &'static str)> {
        files::find(name)
    }

    fn call(&self, call: ConsoleCall) -> BoxFuture<'static, (StatusCode, Value)> {
        let control = self.control.clone();
        // The set ends the task when the browser goes away.
        let mut task = JoinSet::new();
        task.spawn_on(
            async move {
                let address = call.address;
                let outcome = answer(&control, call).await;
                if let Err(Failure::Unauthenticated(why)) = &outcome {
                    control.console.strangers.refused(address, why);
                }
                outcome
            },
            &self.main,
        );
        Box::pin(async move {
            let ended = task.join_next().await.expect("the set has one task");
            ended.unwrap_or_else(|error| Err(Failure::Call(error.into()))).map_or_else(Failure::reply, |reply| (StatusCode::OK, reply))
        })
    }
}

async fn answer(control: &Arc<Cluster>, call: ConsoleCall) -> Result<Value, Failure> {
    if sign_in::METHODS.contains(&call.method.as_str()) {
        return sign_in::answer(control, call).await;
    }
    if call.method == "GetForms" {
        return Ok(json!({ "has_tokens": control.node.mode.member().is_some() }));
    }

    let ConsoleCall { method, bearer, id, address, keys, body } = call;
    let bearer = bearer.ok_or_else(|| Failure::Unauthenticated("the call needs the header \"Authorization: Bearer TOKEN\"".into()))?;
    if method == "RedeemLink" {
        return redeem(control, &bearer, address, &keys).await;
    }

    let needs_leader = !matches!(method.as_str(), "GetSession" | "GetHealth" | "GetStatusPage");
    let (caller, warning) = authenticate(control, &bearer, address, needs_leader).await?;
    let process = Process { control: control.clone(), caller };

    match method.as_str() {
        "GetSession" => {
            let mut session = session(&process.caller, warning);
            session["sees_cluster"] = process.caller.check_call(api::GetStatusRequest::PATH, &Need::ReadCluster).is_ok().into();
            if matches!(process.caller, Caller::Token(_)) {
                session["credential"] = tokens::seal(control, &bearer).await.into();
            }
            Ok(session)
        }
        "GetHealth" => Ok(health(&status(&process).await?)?),
        "GetStatusPage" => Ok(status_page(&process).await?),
        name => {
            let method = json::find(name)?;
            let message = (method.request)(&body.await.map_err(|why| Kind::Invalid.because(why))?)?;
            if id.is_some_and(|id| control.console.is_repetition(&id)) {
                return Err(Kind::Unavailable.because("the connection broke after the call had arrived").into());
            }
            Ok((method.reply)(&methods::find(method.path)?.answer(&process, message).await?)?)
        }
    }
}

/// The caller, and a warning if its token expires soon.
async fn authenticate(control: &Cluster, bearer: &str, address: IpAddr, needs_leader: bool) -> Result<(Caller, Option<String>), Failure> {
    let refuse = |why: &str| Failure::Unauthenticated(why.into());
    if bearer.starts_with(Grant::Credential.prefix()) {
        if !control.console.links.accepts(Grant::Credential, bearer, &control.node.root.accepted) {
            return Err(refuse(
                "the link has ended after twelve hours, a restart or a new root key; run `holdfast console` for a new link",
            ));
        }
        return Ok((Caller::Link(address), None));
    }

    if bearer.starts_with(sign_in::PREFIX) {
        return Ok((sign_in::holder(control, bearer, address)?, None));
    }

    let Some(member) = control.node.mode.member() else {
        return Err(refuse("a standalone process has no admin tokens; run `holdfast console` on its host for a sign-in link"));
    };
    let token = match bearer.starts_with(tokens::PREFIX) {
        true => tokens::open(control, bearer).ok_or_else(|| refuse("the session has ended; sign in again"))?,
        false => bearer.into(),
    };
    let token = Token::parse(&token).map_err(|error| refuse(&error.to_string()))?;

    match cluster_port::identify(member, &token, address, needs_leader).await {
        Ok((holder, warning)) => Ok((Caller::Token(holder), warning)),
        Err(status) if status.code() == tonic::Code::Unauthenticated => Err(refuse(status.message())),
        Err(status) => Err(Failure::NotStarted(status.message().into())),
    }
}

/// Without a temporary key, the link still opens the administration. The operator needs it most when the cluster cannot issue one.
async fn redeem(control: &Cluster, link: &str, address: IpAddr, keys: &holdfast_objstore_s3::Keys) -> Result<Value, Failure> {
    let links = &control.console.links;
    if !links.accepts(Grant::Link, link, &control.node.root.accepted) {
        let why = "the link was used already, is older than a minute or belongs to another node; run `holdfast console` for a new one";
        return Err(Failure::Unauthenticated(why.into()));
    }
    let entry = audit::Entry::begin(&Caller::Link(address), "sign in".into());
    let credential = links.issue(Grant::Credential, &control.node.root.accepted);
    let key = timeout(KEY_TIMEOUT, keys.temporary_root_key()).await.unwrap_or_else(|_| Err("the cluster does not answer".into()));
    entry.end(Ok(None));
    Ok(json!({ "credential": credential, "key": key.as_ref().ok(), "key_refusal": key.as_ref().err() }))
}

fn session(caller: &Caller, warning: Option<String>) -> Value {
    if let Caller::User(user) = caller {
        return json!({ "name": user.name, "read_only": user.read_only, "prefix": null, "warning": warning });
    }
    let token = if let Caller::Token(holder) = caller { Some(holder) } else { None };
    let read_only = token.is_some_and(|token| token.rights.read_only);
    json!({ "name": token.map(|token| &token.name), "read_only": read_only, "prefix": caller.prefix(), "warning": warning })
}

/// It needs the rights of GetStatus.
async fn status(process: &Process) -> api::Result<Value> {
    let reply = methods::find(api::GetStatusRequest::PATH)?.answer(process, Vec::new()).await?;
    let reply = (api::GetStatusRequest::REPLY.decode)(&reply)?;
    serde_json::from_str(&reply.json).map_err(api::malformed)
}

fn health(status: &Value) -> api::Result<Value> {
    let status = Status::deserialize(status).map_err(api::malformed)?;
    Ok(json!({ "health": status.verdict.health, "causes": causes(&status.verdict.conditions, &status, Audience::Operator) }))
}

/// The document of the status page. This caller may see paths and drives, so the causes keep them.
async fn status_page(process: &Process) -> api::Result<Value> {
    let status = status(process).await?;
    let causes = health(&status)?["causes"].take();
    let source = page::Source::Node(process.cluster()?.node.clone());
    let mut document = source.document(std::future::ready(status)).await.map_err(api::malformed)?;
    document["causes"] = causes;
    Ok(document)
}
