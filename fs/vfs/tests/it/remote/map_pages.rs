//! Pages of a map whose replies come late.

use super::{Cluster, SECOND, open};
use crate::maps::Scattered;
use holdfast_meta_client::remote::wire::{Call, MetaRequest};
use holdfast_objstore_rpc::Service;
use holdfast_objstore_rpc::sim::{Direction, Verdict};
use tokio::time::{Instant, sleep};

fn hold_pages(c: &Cluster) {
    c.net.intercept(|e| {
        let is_reply = (e.service, e.direction) == (Service::Meta, Direction::Reply);
        let is_page = is_reply && e.request.value::<MetaRequest>().is_ok_and(|request| matches!(*request.call, Call::MapPage(_)));
        if is_page { Verdict::Hold } else { Verdict::Deliver }
    });
}

#[tokio::test(start_paused = true)]
async fn a_late_page_delays_no_read_and_hides_no_change() {
    for change in ["own writes", "foreign writes", "a hole", "a truncation"] {
        let c = Cluster::new(1).await;
        let mut file = Scattered::write(&c.mount("writer").await).await;
        let (a, b) = (c.mount("a").await, c.mount("b").await);
        let f = open(&a, "f").await;
        let size = file.numbers.len() as u64 * 4096;
        a.put(f, 0, file.numbers[0].to_le_bytes().to_vec()).await;
        a.fsync(f.1, true).await.unwrap();

        hold_pages(&c);
        let begun = Instant::now();
        file.read_at_random(&a, f, 20).await;
        assert!(begun.elapsed() < SECOND / 2);
        sleep(SECOND / 100).await;
        assert_eq!(c.net.held(), 1, "{change}");

        let changed = Vec::from_iter((0..file.numbers.len()).filter(|block| file.numbers[*block] > 0).step_by(40));
        match change {
            "own writes" | "foreign writes" => {
                let (writer, f) = if change == "own writes" { (&a, f) } else { (&b, open(&b, "f").await) };
                for &block in &changed {
                    file.numbers[block] = u64::MAX;
                    writer.put(f, block as u64 * 4096, vec![u8::MAX; 8]).await;
                }
                writer.fsync(f.1, true).await.unwrap();
            }
            "a hole" => {
                a.fallocate(f.1, libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE, 0, size).await.unwrap();
                file.numbers.fill(0);
            }
            _ => {
                a.resize(f.0, 4096).await;
                a.resize(f.0, size).await;
                file.numbers[1..].fill(0);
            }
        }

        // The mount has a delegation again when the page arrives.
        file.check(&a, f, 0).await;
        c.net.clear_intercept();
        c.net.release();
        sleep(SECOND / 100).await;
        for block in changed {
            file.check(&a, f, block as u64).await;
        }
    }
}
