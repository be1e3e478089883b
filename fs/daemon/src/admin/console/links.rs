//! Sign-in links, and the admin credentials that they buy. The process keeps only their hashes, and only in memory.

use crate::admin::methods::Process;
use crate::api::{self, Result};
use crate::node::call::{Need, call};
use holdfast_objstore_base::dump::hex;
use holdfast_objstore_base::real::random_bytes;
use holdfast_objstore_s3::RootKey;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use std::collections::VecDeque;
use std::time::{Duration, SystemTime};
use tokio::time::Instant;

/// Beyond this number, the oldest secret ends early.
const SECRETS_MAX: usize = 256;

call!(api::CreateConsoleLinkRequest, Process, create, |_| Need::Local("the link has all rights").changing("create a console link"));
async fn create(_: api::CreateConsoleLinkRequest, process: &Process) -> Result<api::ConsoleLink> {
    let cluster = process.cluster()?;
    let console = &cluster.console;
    let url = console.url.get().ok_or("this process serves no console; start it with --s3 9000 --console 9001")?;
    Ok(api::ConsoleLink { url: url.clone(), secret: console.links.issue(Grant::Link, &cluster.node.root.accepted) })
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Grant {
    /// It is accepted once.
    Link,
    Credential,
}

impl Grant {
    pub fn prefix(self) -> &'static str {
        match self {
            Grant::Link => "",
            Grant::Credential => "holdfast-console-",
        }
    }

    fn lifetime(self) -> Duration {
        if self == Grant::Link { Duration::from_secs(60) } else { super::SESSION }
    }
}

struct Secret {
    grant: Grant,
    /// The time of a comparison tells at most about this hash, which does not lead to the secret.
    hash: [u8; 32],
    /// The first clock stands still while the machine is suspended, and the second can be set back. Either ends the secret.
    end: (Instant, SystemTime),
}

#[derive(Default)]
pub(super) struct Links(Mutex<VecDeque<Secret>>);

/// A new root key ends every secret.
fn hash(text: &str, root: &RootKey) -> [u8; 32] {
    Sha256::new().chain_update(root.fingerprint()).chain_update(text).finalize().into()
}

impl Links {
    pub fn issue(&self, grant: Grant, root: &RootKey) -> String {
        let mut random = [0; 32];
        random_bytes(&mut random);
        let text = format!("{}{}", grant.prefix(), hex(&random));
        let end = (Instant::now() + grant.lifetime(), SystemTime::now() + grant.lifetime());
        let mut secrets = self.0.lock();
        secrets.truncate(SECRETS_MAX - 1);
        secrets.push_front(Secret { grant, hash: hash(&text, root), end });
        text
    }

    pub fn accepts(&self, grant: Grant, text: &str, root: &RootKey) -> bool {
        let hash = hash(text, root);
        let mut secrets = self.0.lock();
        secrets.retain(|secret| Instant::now() < secret.end.0 && SystemTime::now() < secret.end.1);
        let Some(index) = secrets.iter().position(|secret| secret.grant == grant && secret.hash == hash) else { return false };
        if grant == Grant::Link {
            secrets.remove(index);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    #[tokio::test(start_paused = true)]
    async fn a_link_works_once_within_a_minute_and_a_credential_for_twelve_hours() {
        let links = Links::default();
        let root = RootKey::default();
        let [used, late, credential] = [Grant::Link, Grant::Link, Grant::Credential].map(|grant| links.issue(grant, &root));
        assert!(!links.accepts(Grant::Credential, &used, &root) && !links.accepts(Grant::Link, &credential, &root));
        advance(Duration::from_secs(59)).await;
        assert_eq!([links.accepts(Grant::Link, &used, &root), links.accepts(Grant::Link, &used, &root)], [true, false]);
        advance(Duration::from_secs(1)).await;
        assert!(!links.accepts(Grant::Link, &late, &root) && links.accepts(Grant::Credential, &credential, &root));
        advance(Duration::from_secs(12 * 3600 - 61)).await;
        assert!(links.accepts(Grant::Credential, &credential, &root));
        advance(Duration::from_secs(1)).await;
        assert!(!links.accepts(Grant::Credential, &credential, &root));
    }

    #[test]
    fn the_oldest_secret_makes_way() {
        let links = Links::default();
        let root = RootKey::default();
        let issued = Vec::from_iter((0..=SECRETS_MAX).map(|_| links.issue(Grant::Link, &root)));
        assert_eq!([&issued[0], &issued[1]].map(|link| links.accepts(Grant::Link, link, &root)), [false, true]);
    }
}
