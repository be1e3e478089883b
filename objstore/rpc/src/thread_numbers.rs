//! Numbers the threads that call one peer, so that each can have its own connections.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use tokio::runtime::{self, Handle};

/// Further threads use the connections of these. That bounds the node's memory per client, and this many fill a link of 200 Gbit/s.
const THREADS_MAX: usize = 48;

#[derive(Default)]
pub struct ThreadNumbers(Vec<runtime::Id>);

impl ThreadNumbers {
    pub fn of_caller(&mut self) -> usize {
        let id = Handle::current().id();
        match self.0.iter().position(|known| *known == id) {
            Some(position) => position,
            None if self.0.len() < THREADS_MAX => {
                self.0.push(id);
                self.0.len() - 1
            }
            None => BuildHasherDefault::<DefaultHasher>::default().hash_one(id) as usize % THREADS_MAX,
        }
    }
}
