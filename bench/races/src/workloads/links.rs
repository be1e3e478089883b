//! A file moves between two directories by gaining a name and losing the other, as mail does. It always has a name.

use super::Workload;
use crate::require;
use crate::run::{Result, Run, Worker, list, open};
use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;

pub const WORKLOAD: Workload = Workload {
    name: "links",
    weight: 2,
    calls: &["w-unlink", "w-rename-over", "r-list", "r-fstat", "r-stat", "n-count-links"],
    settings: &[],
    is_valid: |_| true,
    run,
};

fn relink(worker: &mut Worker<'_>, file: &File) -> Result {
    let run = worker.run;
    let mut from = run.path(0, "0/file");
    let mut to = run.path(0, "1/file");
    while worker.continues_after(0) {
        std::fs::hard_link(&from, &to)?;
        if worker.call("w-") == "w-rename-over" {
            File::create(run.path(0, "other"))?;
            std::fs::rename(run.path(0, "other"), &from)?;
        }
        std::fs::remove_file(&from)?;
        if worker.call("n-") == "n-count-links" {
            let links = file.metadata()?.nlink();
            require!(links == 1, "fstat shows {links} links of a file with one name");
        }
        std::mem::swap(&mut from, &mut to);
        run.count_change();
    }
    Ok(())
}

fn watch(worker: &mut Worker<'_>, file: &File) -> Result {
    while worker.continues_after(200) {
        let dir = worker.run.path(worker.number, &worker.rng.below(2).to_string());
        match worker.call("r-") {
            "r-list" => list(&dir)?,
            "r-stat" => match dir.join("file").metadata() {
                // Another mount may free the other file between its lookup and the request for its attributes.
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::StaleNetworkFileHandle) => {}
                found => _ = found?,
            },
            _ => {
                let links = file.metadata()?.nlink();
                require!((1..=2).contains(&links), "fstat shows {links} links of a file with one or two names");
            }
        }
        worker.run.count_check();
    }
    Ok(())
}

fn run(run: &Run) -> Result {
    for dir in ["0", "1"] {
        std::fs::create_dir(run.path(0, dir))?;
    }
    File::create(run.path(0, "0/file"))?;
    let files = (0..run.dirs.len()).map(|mount| open(&run.path(mount, "0/file"), libc::O_RDONLY)).collect::<std::io::Result<Vec<_>>>()?;
    run.in_parallel(&[(1, &|worker| relink(worker, &files[0])), (4, &|worker| watch(worker, &files[worker.number % files.len()]))]);
    Ok(())
}
