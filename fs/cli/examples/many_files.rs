//! Runs the benchmark [`many_files`], as `docs/dev/BENCHMARKS.md` describes.
//!
//! In this package it shares the allocator, the features and the compiled libraries of the `holdfast` binary.

#[expect(dead_code, reason = "a restore has no memory budget")]
#[path = "../src/allocator.rs"]
mod allocator;

use holdfast_meta_server::many_files::{self, Churn, Result};
use std::path::Path;
use std::process::Command;

fn main() -> Result<()> {
    allocator::keep_huge_pages_whole();
    let args: Vec<String> = std::env::args().skip(1).collect();
    let (dir, files, churn) = match &args[..] {
        [flag, dir] if flag == "--restore" => return many_files::restore(Path::new(dir)).map(drop),
        [dir, files] => (dir, files, Churn::Full),
        [dir, files, flag] if flag == "--no-churn" => (dir, files, Churn::Skipped),
        _ => return Err("usage: many_files DIR FILES [--no-churn]".into()),
    };
    let files: u64 = files.replace('_', "").parse()?;
    let work = Path::new(dir).join(format!("holdfast-bench.{}", std::process::id()));
    std::fs::create_dir(&work)?;
    let result = measure(&work, files, churn);
    std::fs::remove_dir_all(&work)?;
    result
}

fn measure(work: &Path, files: u64, churn: Churn) -> Result<()> {
    many_files::fill_and_back_up(work, files, churn)?;
    // The peak memory of the restore needs a process of its own.
    let status = Command::new(std::env::current_exe()?).arg("--restore").arg(work).status()?;
    if status.success() { Ok(()) } else { Err("the restore failed".into()) }
}
