//! Takes down the history while it happens.
//!
//! What always holds: after the power has gone nobody hears anything, whatever still runs in memory.

use crate::devices::Power;
use crate::history::{Answer, Event, Op, Ticket};
use crate::trace::Trace;
use parking_lot::Mutex;
use std::sync::Arc;

/// One process's view of the shared history.
pub struct Recorder {
    trace: Arc<Trace>,
    power: Arc<Power>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    ticket: Ticket,
    events: Vec<Event>,
    next_write: u32,
}

/// A call that waits for its answer.
pub struct Call(usize);

impl Recorder {
    pub fn new(trace: Arc<Trace>) -> Self {
        Self { trace, power: Arc::default(), state: Arc::default() }
    }

    /// The same history, for a client that dies with `power`.
    pub fn with_power(&self, power: Arc<Power>) -> Arc<Recorder> {
        Arc::new(Self { trace: self.trace.clone(), power, state: self.state.clone() })
    }

    /// The number of a new write.
    pub fn write_id(&self) -> u32 {
        let mut s = self.state.lock();
        s.next_write += 1;
        s.next_write
    }

    pub fn last_write_id(&self) -> u32 {
        self.state.lock().next_write
    }

    pub fn call(&self, client: usize, op: Op) -> Call {
        self.power.step();
        self.trace.note(format_args!("c{client} asks {op:?}"));
        let mut s = self.state.lock();
        s.ticket += 1;
        let called = s.ticket;
        s.events.push(Event { client, called, answered: None, op, may_pass: false });
        Call(s.events.len() - 1)
    }

    /// A call that began with another one.
    pub fn call_with(&self, begun: &Call, op: Op) -> Call {
        self.power.step();
        let mut s = self.state.lock();
        let Event { client, called, .. } = s.events[begun.0];
        self.trace.note(format_args!("c{client} asks {op:?} with ticket {called}"));
        s.events.push(Event { client, called, answered: None, op, may_pass: false });
        Call(s.events.len() - 1)
    }

    /// See [`Event::may_pass`].
    pub fn let_pass(&self, call: &Call) {
        self.state.lock().events.get_mut(call.0).into_iter().for_each(|event| event.may_pass = true);
    }

    /// The answer arrives, unless the power went before.
    pub fn answer(&self, call: Call, answer: Answer) {
        self.power.step();
        if self.power.is_off() {
            return;
        }
        let mut s = self.state.lock();
        s.ticket += 1;
        let ticket = s.ticket;
        let event = &mut s.events[call.0];
        self.trace.note(format_args!("c{} hears {answer:?} ({:?})", event.client, event.op));
        event.answered = Some((ticket, answer));
    }

    /// The bytes of the mounts' writes in the history.
    pub fn written_bytes(&self) -> u64 {
        let cells = |event: &Event| if let Op::Write { cells, .. } = event.op { u64::from(cells) } else { 0 };
        self.state.lock().events.iter().map(cells).sum::<u64>() * crate::content::CELL as u64
    }

    /// Hands over what was taken down.
    pub fn take(&self) -> Vec<Event> {
        std::mem::take(&mut self.state.lock().events)
    }
}
