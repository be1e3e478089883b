//! Logs operations that take over a second, and what they wait for.
//!
//! It runs on the main thread, so it also reports a data thread that is blocked in a disk call. The cause is whatever else is slow in
//! the layers below at that moment. The line ends with the ids of some of the requests, which other hosts name too.

use super::activity::{Layer, Parts, Probe};
use holdfast_objstore_base::latency::Slow;
use holdfast_objstore_base::request::RequestId;
use holdfast_objstore_client::Objects;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

const INTERVAL: Duration = Duration::from_millis(250);
/// The pause after a line. It doubles while the same operations stay stuck.
const PAUSE_MIN: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_secs(600);
const ITEMS_MAX: usize = 8;
const SECOND: Duration = Duration::from_secs(1);

type Key = (Layer, String, &'static str);

#[derive(Default)]
struct SlowLog {
    /// Those that are running, and those that have finished since the last line.
    found: BTreeMap<Key, Slow>,
    last: Option<Line>,
}

struct Line {
    at: Instant,
    keys: Vec<Key>,
    pause: Duration,
}

/// Never returns. A process runs it once.
pub(crate) async fn log_slow_operations(parts: Parts<'_>) -> anyhow::Result<()> {
    let mut log = SlowLog::default();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(due) = log.due(&parts.probes()) else { continue };
        match sentence(&due, conditions(parts)) {
            (text, true) => tracing::warn!("{text}"),
            // A large upload is slow without any fault.
            (text, false) => tracing::info!("{text}"),
        }
    }
}

impl SlowLog {
    fn due(&mut self, probes: &[Probe]) -> Option<BTreeMap<Key, Slow>> {
        self.found.values_mut().for_each(|slow| slow.running = 0);
        for probe in probes {
            for mut slow in probe.table.find_slow() {
                let key = (probe.layer, probe.name.clone(), slow.op);
                if let Some(earlier) = self.found.remove(&key) {
                    slow.finished += earlier.finished;
                    slow.requests = distinct(slow.requests.iter().chain(&earlier.requests));
                }
                self.found.insert(key, slow);
            }
        }
        self.found.retain(|_, slow| slow.running + slow.finished > 0);
        let is_unchanged = |last: &&Line| self.found.keys().eq(&last.keys) && self.found.values().all(|slow| slow.finished == 0);
        let unchanged = self.last.as_ref().filter(is_unchanged);
        let (pause, next) = unchanged.map_or((PAUSE_MIN, PAUSE_MIN), |last| (last.pause, PAUSE_MAX.min(2 * last.pause)));
        if self.found.is_empty() || self.last.as_ref().is_some_and(|last| last.at.elapsed() < pause) {
            return None;
        }
        self.last = Some(Line { at: Instant::now(), keys: self.found.keys().cloned().collect(), pause: next });
        Some(std::mem::take(&mut self.found))
    }
}

/// The line, and whether it names a cause.
fn sentence(found: &BTreeMap<Key, Slow>, conditions: Vec<String>) -> (String, bool) {
    let top = found.keys().next().map_or(Layer::S3, |(layer, ..)| Layer::S3.max(*layer));
    let (mut subjects, mut causes) = (Vec::new(), conditions);
    for ((layer, name, op), slow) in found {
        let running = (slow.running > 0).then(|| format!("{} running for {} s", slow.running, slow.age.as_secs()));
        let finished = (slow.finished > 0).then(|| format!("{} finished", slow.finished));
        let item = format!("{name} {op} ({})", Vec::from_iter(running.into_iter().chain(finished)).join(", "));
        if *layer <= top {
            subjects.push(item)
        } else {
            causes.push(item)
        }
        if *op == "setlkw" {
            causes.push("a file lock, which `holdfast client locks` shows".into());
        }
    }
    let waits = if causes.is_empty() { String::new() } else { format!("; waiting for: {}", list(&causes)) };
    // The lowest layer first, because its requests are the ones that another host can have slowed down.
    let ids = Vec::from_iter(distinct(found.values().rev().flat_map(|slow| &slow.requests)).iter().map(RequestId::to_string));
    let requests = if ids.is_empty() { String::new() } else { format!("; requests: {}", ids.join(", ")) };
    (format!("slow operations: {}{waits}{requests}", list(&subjects)), !causes.is_empty())
}

/// The first few different ones.
fn distinct<'a>(requests: impl Iterator<Item = &'a RequestId>) -> Vec<RequestId> {
    let mut found = Vec::new();
    for request in requests {
        if found.len() < ITEMS_MAX && !found.contains(request) {
            found.push(*request);
        }
    }
    found
}

fn list(items: &[String]) -> String {
    let more = (items.len() > ITEMS_MAX).then(|| format!("{} more", items.len() - ITEMS_MAX));
    Vec::from_iter(items.iter().take(ITEMS_MAX).cloned().chain(more)).join(", ")
}

/// The causes that no timed operation shows. Nothing here reads a disk or the network.
fn conditions(parts: Parts<'_>) -> Vec<String> {
    let mut found = Vec::new();
    if let Some(client) = &parts.backend.cluster {
        found.extend((!client.reaches_leader()).then(|| "a metadata leader".to_string()));
        let services = client.remote_osds().services();
        found.extend(services.iter().filter(|osd| osd.waits() >= SECOND).map(|osd| format!("the device of {}", osd.osd())));
    }
    if let Some(leading) = parts.node.and_then(|(node, _)| node.mode.leading().ok()) {
        let recalls = leading.service.overdue_recalls(SECOND);
        found.extend(recalls.iter().take(2).map(|recall| format!("{} to return its delegation of {}", recall.session, recall.ino)));
    }
    match &parts.backend.store {
        Some(store) => found.extend(store.outage().map(|outage| format!("the S3 store ({})", outage.why))),
        None => {
            let down = Vec::from_iter(parts.backend.objects.osds().iter().filter(|(_, why)| why.is_some()).map(|(osd, _)| osd.to_string()));
            found.extend((!down.is_empty()).then(|| format!("possibly the OSDs that are out of service ({})", list(&down))));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_base::latency::Latencies;
    use holdfast_objstore_base::request;
    use holdfast_objstore_proto::shard::Timed;

    #[tokio::test(start_paused = true)]
    async fn a_stall_is_logged_with_its_cause_at_growing_intervals() {
        let (upper, lower) = (Latencies::<Timed>::default(), Latencies::<Timed>::default());
        let probe = |layer, name: &str, of: &Latencies<Timed>| Probe { layer, name: name.into(), table: of.table().clone() };
        let (probes, mut log) = ([probe(Layer::Fuse, "FUSE", &upper), probe(Layer::Osd, "osd.3", &lower)], SlowLog::default());
        let mut lines_within = async |seconds: u32| {
            let mut lines = Vec::new();
            for _ in 0..4 * seconds {
                lines.extend(log.due(&probes).map(|due| sentence(&due, Vec::new()).0));
                tokio::time::advance(INTERVAL).await;
            }
            lines
        };
        let stuck = request::within(RequestId::new(0xab), || (upper.start(Timed::Get), lower.start(Timed::Flush)));
        let id = "; requests: 0000000000AB";
        let line = |s| format!("slow operations: FUSE get (1 running for {s} s); waiting for: osd.3 flush (1 running for {s} s){id}");
        assert_eq!(lines_within(100).await, [1, 11, 31, 71].map(line));
        drop(stuck);
        assert_eq!(lines_within(100).await, [format!("slow operations: FUSE get (1 finished); waiting for: osd.3 flush (1 finished){id}")]);
    }
}
