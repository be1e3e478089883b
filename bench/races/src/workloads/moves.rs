//! One mount moves a directory. The next mount, which knows it under its old name, must find it while it changes other names.

use super::Workload;
use crate::plan::pick;
use crate::require;
use crate::run::{Result, Run, Worker, list};
use std::fs::{self, File};

pub const WORKLOAD: Workload = Workload {
    name: "moves",
    weight: 1,
    calls: &["w-move", "w-move-and-recreate", "r-read", "r-list", "r-list-parent", "r-move", "n-rename", "n-create"],
    settings: &[],
    is_valid: |_| true,
    run,
};

const PARENTS: [&str; 3] = ["a", "b", "c"];

fn move_and_find(worker: &mut Worker<'_>) -> Result {
    let run = worker.run;
    let mut place = "a/0".to_string();
    let mut moves = 0;

    while worker.continues_after(2000) {
        moves += 1;
        let old = std::mem::replace(&mut place, format!("{}/{moves}", pick(&mut worker.rng, &PARENTS)));
        fs::rename(run.path(0, &old), run.path(0, &place))?;
        if worker.call("w-") == "w-move-and-recreate" {
            fs::create_dir(run.path(0, &old))?;
        }
        run.count_change();

        match worker.call("r-") {
            "r-list" => list(&run.path(1, &place))?,
            "r-list-parent" => list(&run.path(1, &place[..1]))?,
            "r-move" => {
                let found = std::mem::replace(&mut place, format!("{}/{moves}.again", pick(&mut worker.rng, &PARENTS)));
                fs::rename(run.path(1, &found), run.path(1, &place))?;
            }
            _ => {}
        }

        let data = fs::read(run.path(1, &format!("{place}/file")))?;
        require!(data == b"moved", "{place}/file has {data:?}");
        run.count_check();
    }
    Ok(())
}

fn disturb(worker: &mut Worker<'_>) -> Result {
    let run = worker.run;
    let mut from = run.path(1, &format!("x/file{}", worker.number));
    let mut to = run.path(1, &format!("y/file{}", worker.number));
    File::create(&from)?;
    while worker.continues_after(0) {
        match worker.call("n-") {
            "n-rename" => {
                fs::rename(&from, &to)?;
                std::mem::swap(&mut from, &mut to);
            }
            "n-create" => {
                let path = run.path(1, &format!("{}/file{}", pick(&mut worker.rng, &PARENTS), worker.number));
                File::create(&path)?;
                fs::remove_file(&path)?;
            }
            _ => break,
        }
    }
    Ok(())
}

fn run(run: &Run) -> Result {
    for dir in ["a/0", "b", "c", "x", "y"] {
        fs::create_dir_all(run.path(0, dir))?;
    }
    fs::write(run.path(0, "a/0/file"), "moved")?;
    run.in_parallel(&[(1, &move_and_find), (2, &disturb)]);
    Ok(())
}
