//! Adds up what the clients report of their busiest callers and buckets, for `holdfast top`.

use super::buckets::text;
use crate::api;
use holdfast_meta_client::Consumer;
use holdfast_meta_server::ClientStatus;
use holdfast_objstore_base::load::Load;
use holdfast_objstore_proto::meta::Name;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// More than any screen shows.
const ROWS_MAX: usize = 100;
const HOSTS_MAX: usize = 3;

/// The key of a whole bucket has no caller.
#[derive(Default)]
struct Sums<'a>(BTreeMap<(Option<&'a Consumer>, &'a Name), (Load, BTreeSet<&'a str>)>);

impl<'a> Sums<'a> {
    fn count(&mut self, caller: Option<&'a Consumer>, bucket: &'a Name, load: Load, host: Option<&'a str>) {
        let (sum, hosts) = self.0.entry((caller, bucket)).or_default();
        sum.merge(load);
        hosts.extend(host);
    }

    fn rows(self) -> Vec<api::Load> {
        let mut sums = Vec::from_iter(self.0);
        sums.sort_by_key(|(_, (load, _))| Reverse(load.weight()));

        let mut rows = Vec::new();
        for ((caller, bucket), (load, hosts)) in sums.into_iter().take(ROWS_MAX) {
            let (kind, uid, key) = match caller {
                Some(Consumer::User(uid)) => ("user", Some(*uid), None),
                Some(Consumer::Key(label)) => ("key", None, Some(label.clone())),
                Some(Consumer::Anonymous) => ("anonymous", None, None),
                Some(Consumer::Writeback) => ("writeback", None, None),
                None => ("", None, None),
            };
            rows.push(api::Load {
                bucket: text(bucket),
                kind: kind.into(),
                uid,
                key,
                hosts: hosts.into_iter().take(HOSTS_MAX).map(String::from).collect(),
                requests_per_s: load.requests,
                read_bytes_per_s: load.read,
                written_bytes_per_s: load.written,
            });
        }
        rows
    }
}

/// `described` has the same clients as `reports`, in the same order.
pub(super) fn reply(reports: &[ClientStatus], described: Vec<api::Client>) -> api::ListClientsReply {
    let (mut callers, mut buckets) = (Sums::default(), Sums::default());
    for (report, client) in reports.iter().zip(&described) {
        let host = client.host.as_deref();
        for ((caller, bucket), load) in &report.busiest.callers {
            callers.count(Some(caller), bucket, *load, host);
        }
        for (bucket, load) in &report.busiest.buckets {
            buckets.count(None, bucket, *load, host);
        }
    }

    let (callers, buckets) = (callers.rows(), buckets.rows());
    api::ListClientsReply { clients: described, callers, buckets }
}
