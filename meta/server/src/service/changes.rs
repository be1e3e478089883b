//! The path of a change to the log, and the steps that precede it.

pub(super) mod callers;
pub(super) mod class;
pub(super) mod history;
pub(super) mod leftovers;
pub(super) mod repair;
pub(super) mod shortage;
pub(super) mod submit;
pub(super) mod unfinished;
