//! Who may run which call.
//!
//! A caller on the local socket may run all. A token may run those whose [`Need`] it meets.
//! No token obtains the key of the certificate authority (CA), or rights beyond its own:
//!
//! | Way | What closes it |
//! |---|---|
//! | A node token, whose node receives the CA key | Local only |
//! | An admin token that is stronger or lasts longer | Local only |
//! | An OSD path, which lets the node write anywhere | Local only |
//! | An unscoped client token, which can replace metadata snapshots | The caller gets a scoped one |
//! | A metadata backup | It holds secrets only sealed or hashed. It has the contents of small files, so it needs full rights |
//! | An S3 key, whose buckets need not exist, or a replica token that copies the keys | It needs full rights |
//! | The secret of the root key | Local only |

use crate::api::{self, Error, Kind, Rpc};
use crate::node::call::Need;
use holdfast_objstore_base::text::shell_word;
use holdfast_objstore_proto::cluster::{AdminRights, ClusterMap, TokenId};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::net::unix::UCred;

pub enum Caller {
    /// The process's user or root.
    Local(Option<UCred>),
    Token(TokenHolder),
    /// A browser at this address that has redeemed a console link. It has the rights of a token without limits.
    Link(IpAddr),
    /// A browser whose user has signed in to a role with `admin`.
    User(User),
}

pub struct User {
    pub name: String,
    pub role: String,
    pub read_only: bool,
    pub address: IpAddr,
}

pub struct TokenHolder {
    pub id: TokenId,
    pub name: String,
    pub rights: AdminRights,
    pub is_mounts_only: bool,
    /// The buckets of a replica token, which allows nothing else. The leader compares their ids.
    pub replicated: Option<BTreeMap<String, u32>>,
    /// A replica token that also reveals the S3 keys.
    pub copies_keys: bool,
    pub address: IpAddr,
    /// At least as new as the check of the token. For a call that changes a token, its scopes have the present names of their buckets.
    pub map: Arc<ClusterMap>,
}

impl Caller {
    /// `path` names the method.
    pub fn check_call(&self, path: &str, need: &Need) -> Result<(), Error> {
        let is_for_mounts = matches!(need, Need::MountBuckets(_) | Need::Revoke(_))
            || [api::GetBucketRequest::PATH, api::ListTokensRequest::PATH].contains(&path);
        if self.is_mounts_only() && !is_for_mounts {
            return Err(Kind::Denied.because("permission denied: the token can only obtain mounts"));
        }
        self.check(need)
    }

    pub fn is_mounts_only(&self) -> bool {
        matches!(self, Caller::Token(holder) if holder.is_mounts_only)
    }

    fn check(&self, need: &Need) -> Result<(), Error> {
        match self {
            Caller::Token(holder) => holder.check(need).map_err(|why| Kind::Denied.because(why)),
            Caller::Link(_) if matches!(need, Need::Local(_) | Need::Replicate(_) | Need::ReplicaToken) => {
                Err(Kind::Denied.because("permission denied: no console link allows this"))
            }
            Caller::Local(_) | Caller::Link(_) => Ok(()),
            Caller::User(user) => match need {
                Need::List | Need::ReadBuckets(_) | Need::ReadCluster => Ok(()),
                _ if user.read_only => Err(Kind::Denied.because("permission denied: the role is read-only")),
                Need::ChangeBuckets(_) | Need::Full => Ok(()),
                _ => Err(Kind::Denied.because("permission denied: no role allows this")),
            },
        }
    }

    pub fn prefix(&self) -> Option<&str> {
        if let Caller::Token(holder) = self { holder.rights.prefix.as_deref() } else { None }
    }
}

impl TokenHolder {
    fn check(&self, need: &Need) -> Result<(), String> {
        match need {
            Need::Replicate(bucket) if self.replicated.as_ref().is_some_and(|buckets| buckets.contains_key(bucket)) => Ok(()),
            Need::Replicate(bucket) => {
                Err(format!("permission denied: this needs a token from `holdfast token create --replica --bucket {}`", shell_word(bucket)))
            }
            Need::ReplicaToken if self.replicated.is_some() => Ok(()),
            Need::ReplicaToken => Err("permission denied: this needs a token from `holdfast token create --replica`".into()),
            _ if self.replicated.is_some() => Err("permission denied: the token can only replicate its buckets".into()),
            Need::List => Ok(()),
            Need::ReadBuckets(names) => self.check_buckets(names),
            Need::ChangeBuckets(names) | Need::MountBuckets(names) => self.check_changes().and_then(|()| self.check_buckets(names)),
            // A repeated revocation changes nothing.
            Need::Revoke(id) if self.map.is_revoked(*id) => self.check_changes(),
            Need::Revoke(id) => match self.map.tokens.get(id).and_then(|token| token.scope()?.bucket_names()) {
                Some(names) if self.check_buckets(&names).is_ok() => self.check_changes(),
                _ => self.check(&Need::Full),
            },
            Need::ChangeToken(id, others) => match self.map.tokens.get(id).and_then(|token| token.scope()?.bucket_names()) {
                Some(mut names) => {
                    names.extend(others.iter().map(String::as_str));
                    self.check_changes().and_then(|()| self.check_buckets(&names))
                }
                None => self.check(&Need::Full),
            },
            Need::ReadCluster => self.rights.prefix.as_deref().map_or(Ok(()), |prefix| Err(outside(prefix))),
            Need::Full => self.check_changes().and_then(|()| self.check(&Need::ReadCluster)),
            Need::Local(why) => {
                Err(format!("permission denied: no token allows this, because {why}; run the command on a node, with --data"))
            }
        }
    }

    fn check_changes(&self) -> Result<(), String> {
        if self.rights.read_only { Err("permission denied: the token is read-only".into()) } else { Ok(()) }
    }

    fn check_buckets(&self, names: &[impl AsRef<str>]) -> Result<(), String> {
        match &self.rights.prefix {
            Some(prefix) if names.is_empty() || !names.iter().all(|name| name.as_ref().starts_with(prefix)) => Err(outside(prefix)),
            _ => Ok(()),
        }
    }
}

fn outside(prefix: &str) -> String {
    format!("permission denied: the token covers only the buckets whose names start with {prefix}")
}

#[cfg(test)]
mod tests;
