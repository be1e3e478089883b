//! The limit on parallel transfers of large objects in one direction.
//!
//! Too many transfers on a slow link starve each other, or wait unseen in a proxy's buffers, until they pass for stalled. The limit
//! doubles with each round of transfers that ran without a long silence, and halves with each round that stalled.

use holdfast_objstore_base::told::Told;

const TRANSFERS_START: usize = 4;
const TRANSFERS_MAX: usize = 128;

pub struct Window {
    /// Admits transfers in the order of their arrival.
    turn: tokio::sync::Mutex<()>,
    state: Told<State>,
}

#[derive(Clone)]
struct State {
    limit: usize,
    running: usize,
    waiting: bool,
    /// How often the limit was halved.
    round: u64,
}

pub struct Slot<'a> {
    window: &'a Window,
    round: u64,
}

impl Window {
    pub fn new() -> Window {
        Window {
            turn: tokio::sync::Mutex::new(()),
            state: Told::new(State { limit: TRANSFERS_START, running: 0, waiting: false, round: 0 }),
        }
    }

    pub async fn enter(&self) -> Slot<'_> {
        let _turn = self.turn.lock().await;
        self.state.tell(|state| state.waiting = true);
        self.state.until(|state| (state.running < state.limit).then_some(())).await;
        self.state.tell(|state| {
            (state.running, state.waiting) = (state.running + 1, false);
            Slot { window: self, round: state.round }
        })
    }
}

impl Slot<'_> {
    /// Only a limit that holds transfers back is raised.
    pub fn ran_smoothly(&self) {
        self.window.state.tell(|state| state.limit = TRANSFERS_MAX.min(state.limit + usize::from(state.waiting)));
    }

    pub fn stalled(&self) {
        self.window.state.tell(|state| {
            if state.round == self.round {
                (state.limit, state.round) = (state.limit.div_ceil(2), state.round + 1);
            }
        });
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        self.window.state.tell(|state| state.running -= 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    /// Takes every free slot, and leaves the window marked as contended.
    fn fill(window: &Window) -> Vec<Slot<'_>> {
        let enter = || match pin!(window.enter()).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(slot) => Some(slot),
            Poll::Pending => None,
        };
        std::iter::from_fn(enter).collect()
    }

    #[test]
    fn the_limit_doubles_and_halves_once_per_round() {
        let window = Window::new();
        let round = |outcome: fn(&Slot<'_>)| {
            let slots = fill(&window);
            slots.iter().for_each(outcome);
            slots.len()
        };
        assert_eq!([(); 7].map(|()| round(|slot| slot.ran_smoothly())), [4, 8, 16, 32, 64, 128, 128]);
        assert_eq!([(); 9].map(|()| round(|slot| slot.stalled())), [128, 64, 32, 16, 8, 4, 2, 1, 1]);
    }
}
