//! The workloads, and the words that a plan can have for each.

mod links;
mod locks;
mod log;
mod moves;
mod parts;
mod replace;
mod slots;
mod walks;

use crate::plan::Plan;
use crate::run::{Result, Run};

pub struct Workload {
    pub name: &'static str,
    /// Its share of the seeds.
    pub weight: usize,
    pub calls: &'static [&'static str],
    /// A plan has one word of each list.
    pub settings: &'static [&'static [&'static str]],
    /// False for a combination that a local filesystem refuses, or that the manual lists as a limit.
    pub is_valid: fn(&Plan) -> bool,
    pub run: fn(&Run) -> Result,
}

const WRITING_MOUNTS: &[&str] = &["one-mount-writes", "all-mounts-write"];

pub static WORKLOADS: [Workload; 8] = [
    slots::WORKLOAD,
    log::WORKLOAD,
    parts::WORKLOAD,
    replace::WORKLOAD,
    links::WORKLOAD,
    moves::WORKLOAD,
    locks::WORKLOAD,
    walks::WORKLOAD,
];
