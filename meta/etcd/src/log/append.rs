//! The leader's writes. One append is in flight, and the proposals that arrive meanwhile form the next batch.

use super::follow::Applier;
use super::{Log, Proposal};
use crate::client::{Error, RETRY_PAUSE, Result};
use crate::format::{Batch, HEAD, Record, encode, record_name};
use crate::view::keys_of;
use bytes::Bytes;
use etcd_client::{Txn, TxnOp};
use holdfast_objstore_proto::cluster::Term;

/// Far below etcd's default limit of 1.5 MiB, because a large request delays its other users. A lower limit halves this size.
const RECORD_BYTES_MAX: usize = 128 << 10;
const RECORD_BYTES_MIN: usize = 1 << 10;

impl Applier {
    /// Returns when the term is over. Cancel-safe: the cursor passes only records that are known to be committed.
    pub async fn append_proposals(&mut self, term: Term) -> Result<()> {
        let (log, mut record_bytes) = (self.log.clone(), RECORD_BYTES_MAX);
        loop {
            let (commands, waiters): (Vec<_>, Vec<_>) = log.next_batch().await.into_iter().map(|p| (p.command, p.reply)).unzip();
            let now_ns = holdfast_meta_log::next_stamp(self.cursor.position.now_ns, log.config.clock.wall_ns());
            let (batch, mut start) = (Bytes::from(encode(&Batch { now_ns, commands })), 0);

            let entries = loop {
                let (head, end) = (self.cursor.position, batch.len().min(start + record_bytes));
                let record =
                    Record { previous_hash: head.hash, first: start == 0, last: end == batch.len(), payload: batch.slice(start..end) };
                let mut next = self.cursor.clone();
                let entries = next.advance(&record)?;

                let put = log.etcd.put(&record_name(next.position.record), encode(&record));
                match log.swap(term, HEAD, encode(&head), encode(&next.position), vec![put]).await {
                    Ok(true) => (self.cursor, start) = (next, end),
                    Ok(false) => return Ok(()),
                    Err(Error::TooLarge) if record_bytes > RECORD_BYTES_MIN => record_bytes /= 2,
                    Err(error) => return Err(error),
                }
                if start == batch.len() {
                    break entries;
                }
            };

            for (waiter, reply) in waiters.into_iter().zip(self.apply(&entries)?) {
                drop(waiter.send(Ok(reply)));
            }
        }
    }
}

impl Log {
    async fn next_batch(&self) -> Vec<Proposal> {
        loop {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while bytes < RECORD_BYTES_MAX
                && let Some(proposal) = self.queue.lock().pop_front()
            {
                bytes += proposal.command.len();
                batch.push(proposal);
            }
            if !batch.is_empty() {
                return batch;
            }
            self.queued.notified().await;
        }
    }

    /// Changes a key from `old` to `new` in `term`, together with `writes`. If that is no longer possible, ends the term and returns false.
    ///
    /// The transaction is repeated until etcd answers. Values never recur, so at most one copy succeeds, and a later one reads back `new`.
    pub(super) async fn swap(&self, term: Term, name: &str, old: Vec<u8>, new: Vec<u8>, mut writes: Vec<TxnOp>) -> Result<bool> {
        let etcd = &self.etcd;
        writes.push(etcd.put(name, new.clone()));
        let txn =
            Txn::new().when([self.fence(term), etcd.holds(name, Some(old))]).and_then(writes).or_else([TxnOp::get(etcd.key(name), None)]);
        let reply = loop {
            match etcd.txn(txn.clone()).await {
                Err(error @ (Error::Unavailable(_) | Error::Full)) => self.note_write(Some(&error)),
                answered => break answered,
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        };
        self.note_write(None);
        let reply = reply?;
        let committed = reply.succeeded() || keys_of(&reply).iter().any(|stored| stored.value() == new);
        if !committed {
            self.end_term(term);
        }
        Ok(committed)
    }
}
