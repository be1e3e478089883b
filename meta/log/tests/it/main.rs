//! Tests of the metadata log: one suite for every implementation, and what only a durable one can show.

mod conformance;
mod crash;
mod failure;
mod fleet;
mod group;
mod hold;
mod hung;
mod machine;
mod members;
mod mirrors;
mod purge;
