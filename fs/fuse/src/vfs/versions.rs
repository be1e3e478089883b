//! Serves `holdfast versions` and `holdfast du` to ordinary users, through attributes of a directory. The kernel names the caller and the directory.
//!
//! ```text
//! getxattr PREFIX TOKEN.add.HEX   appends bytes to the request
//! setxattr PREFIX TOKEN.allow     lets the request restore. The kernel refuses this on a read-only mount, also on a bind mount
//! getxattr PREFIX TOKEN.next      returns a piece of the next page, after a byte that is 1 if further pieces follow
//! getxattr PREFIX TOKEN.sizes     the same for a request of `holdfast du`
//! ```
//! The work happens in `getxattr`, because the kernel holds the directory's lock during `setxattr`, and a restore must invalidate its names.

use super::credentials::Credentials;
use super::{VfsAdapter, node, root_squash};
use crate::op;
use crate::reply::Reply;
use bytes::Bytes;
use holdfast_fs_vfs::Caller;
use holdfast_objstore_proto::meta::{HistoryCursor, MetaError, UserReply, UserRequest, VERSIONS_PIECE_BYTES, XATTR_VERSIONS_PREFIX};
use holdfast_objstore_proto::meta::{SizeCursor, SizeQuery, SizeRequest};
use parking_lot::Mutex;

/// A path and a few numbers.
const REQUEST_BYTES_MAX: usize = 8192;
/// An interrupted command leaves its exchange behind. The oldest one makes way, first among the user's own.
const EXCHANGES_PER_USER_MAX: usize = 16;
const EXCHANGES_MAX: usize = 256;

struct Exchange {
    /// The user, the directory and the token.
    id: (u32, u64, u64),
    request: Vec<u8>,
    may_restore: bool,
    /// `None` after the last page.
    cursor: Option<HistoryCursor>,
    /// Between two pages of `holdfast du`.
    walk: Option<SizeCursor>,
    /// The rest of the present page.
    unread: Bytes,
}

/// The least recently used comes first. An exchange is not listed while it is being served.
#[derive(Default)]
pub(super) struct Exchanges(Mutex<Vec<Exchange>>);

impl Exchanges {
    fn take(&self, id: (u32, u64, u64)) -> Option<Exchange> {
        let mut all = self.0.lock();
        let at = all.iter().position(|exchange| exchange.id == id)?;
        Some(all.remove(at))
    }

    fn put(&self, exchange: Exchange) {
        let mut all = self.0.lock();
        let own = Vec::from_iter((0..all.len()).filter(|at| all[*at].id.0 == exchange.id.0));
        if own.len() >= EXCHANGES_PER_USER_MAX || all.len() >= EXCHANGES_MAX {
            all.remove(own.first().copied().unwrap_or(0));
        }
        all.push(exchange);
    }
}

pub(super) fn is_request(name: &[u8]) -> bool {
    name.starts_with(XATTR_VERSIONS_PREFIX.as_bytes())
}

/// The token, and what follows it.
fn split_name(name: &[u8]) -> Option<(u64, &str)> {
    let (token, verb) = str::from_utf8(name).ok()?.strip_prefix(XATTR_VERSIONS_PREFIX)?.split_once('.')?;
    Some((u64::from_str_radix(token, 16).ok()?, verb))
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok()).collect()
}

impl VfsAdapter {
    pub(super) fn allow_restore(&self, caller: Caller, o: &op::Setxattr) -> Reply {
        let Some((token, "allow")) = split_name(&o.name) else { return Reply::Err(libc::EINVAL) };
        let Some(exchange) = self.exchanges.take((caller.uid, o.ino.0, token)) else { return Reply::Err(libc::ESTALE) };
        self.exchanges.put(Exchange { may_restore: true, ..exchange });
        Reply::Empty
    }

    pub(super) async fn exchange_versions(&self, caller: Caller, o: op::Getxattr) -> Reply {
        let Some((token, verb)) = split_name(&o.name).filter(|_| o.size as usize >= VERSIONS_PIECE_BYTES) else {
            return Reply::Err(libc::EINVAL);
        };

        let id = (caller.uid, o.ino.0, token);
        let known = self.exchanges.take(id);

        if let Some(bytes) = verb.strip_prefix("add.").and_then(from_hex) {
            let cursor = Some(HistoryCursor::default());
            let mut exchange =
                known.unwrap_or(Exchange { id, request: Vec::new(), may_restore: false, cursor, walk: None, unread: Bytes::new() });
            exchange.request.extend(bytes);
            if exchange.request.len() > REQUEST_BYTES_MAX {
                return Reply::Err(libc::ENAMETOOLONG);
            }
            self.exchanges.put(exchange);
            return Reply::data(Bytes::new());
        }

        let Some(mut exchange) = known.filter(|_| matches!(verb, "next" | "sizes")) else { return Reply::Err(libc::ESTALE) };
        if exchange.unread.is_empty() && verb == "sizes" {
            let Some(request) = SizeRequest::decode(&exchange.request) else { return Reply::Err(libc::EINVAL) };
            let user = Credentials::of(caller).user(self.vfs.inode_number(node(o.ino)));
            let (reply, next) = self.size_page(SizeQuery { user, request, cursor: exchange.walk.take().unwrap_or_default() }).await;
            (exchange.cursor, exchange.walk) = (None, next);
            exchange.unread = reply.encode().into();
        } else if exchange.unread.is_empty() {
            let Some(request) = UserRequest::decode(&exchange.request) else { return Reply::Err(libc::EINVAL) };
            let is_change = request.restore.is_some_and(|restore| !restore.is_dry_run);
            if is_change && (!exchange.may_restore || self.wind_down.refuses_changes()) {
                return Reply::Err(libc::EROFS);
            }
            let user = Credentials::of(caller).user(self.vfs.inode_number(node(o.ino)));
            let cursor = exchange.cursor.take().unwrap_or_default();
            let page = if is_change && self.is_squashed(caller.uid) {
                Err(MetaError::Invalid(root_squash::REMEDY.into()))
            } else {
                self.vfs.history(user, request, cursor).await
            };
            let reply = match page {
                Ok((entries, next)) => {
                    exchange.cursor = next;
                    UserReply::Page { entries, is_last: exchange.cursor.is_none() }
                }
                Err(MetaError::NotPermitted) => UserReply::Failed("the mount's token does not allow this".into()),
                Err(MetaError::Invalid(why)) => UserReply::Failed(why),
                Err(error) => UserReply::Failed(error.to_string()),
            };
            exchange.unread = reply.encode().into();
        }

        let piece = exchange.unread.split_to(exchange.unread.len().min(VERSIONS_PIECE_BYTES - 1));
        let has_more = !exchange.unread.is_empty();
        if has_more || exchange.cursor.is_some() || exchange.walk.is_some() {
            self.exchanges.put(exchange);
        }
        Reply::data(Bytes::from([&[u8::from(has_more)], &piece[..]].concat()))
    }
}
