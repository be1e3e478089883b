//! Adds the counters of a site's present processes to the coverage.

use super::site::Site;
use crate::coverage::{Coverage, Kind};

pub fn count(site: &Site, coverage: &mut Coverage) {
    for osd in site.disks().iter().filter_map(|disk| disk.state.as_ref()?.osd.as_ref()) {
        coverage.add(Kind::Event, "osd checkpoints", osd.metrics().checkpoints.get());
        coverage.add(Kind::Event, "shards compressed", osd.metrics().compressed_puts.get());
        coverage.add(Kind::Event, "segments recycled", osd.metrics().log.segments_recycled.get());
        coverage.add(Kind::Event, "bytes moved by cleaning", osd.metrics().cleaned_bytes.get());
    }

    if let Some(running) = site.process().and_then(|process| process.running()) {
        coverage.add(Kind::Event, "databases rebuilt", running.is_rebuilt.into());
        coverage.add(Kind::Event, "late shards refused", running.network.fences.refused());
    }

    let Some(leader) = site.background() else { return };
    leader.workers().iter().for_each(|worker| coverage.add(Kind::Worker, &worker.name, worker.done));
    let (meta, repair, objects) = (leader.service.metrics(), leader.repair.metrics(), leader.packs.objects.metrics());
    let events = [
        ("recalls", meta.recalls.get()),
        ("database checkpoints", meta.checkpoints.get()),
        ("packs rewritten", meta.packs_rewritten.get()),
        ("small stripes gathered", meta.stripes_gathered.get()),
        ("worn bytes rewritten", meta.worn_copied_bytes.get()),
        ("bytes repacked", leader.service.repack_status().map_or(0, |status| status.copied_bytes)),
        ("stripes written wider", repair.reencoded.get()),
        ("garbage found by walks", repair.garbage_shards.get()),
        ("faults found by scrubs", repair.scrub_faults.get()),
        ("stripes reconciled away", leader.reconciler.progress().deleted),
        ("shards rebuilt", objects.rebuilt_shards()),
    ];
    events.into_iter().for_each(|(event, count)| coverage.add(Kind::Event, event, count));
}
