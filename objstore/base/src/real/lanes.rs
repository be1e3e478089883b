//! Calls on their way into the kernel, by device: one that hangs keeps those of no other waiting.
//!
//! What always holds: of one device no more calls are in the kernel than its queue takes without a wait; calls of one device go in the order in
//! which they came.
//! What it leaves out: the calls themselves, and how many the ring takes in all ([`super::ring`]).

use std::collections::VecDeque;

/// Calls of one device in the kernel at once, at most. Each that a hung device does not answer may hold one of the kernel's workers, and there are
/// as many of those as calls in all; more than any device works on at once.
const DEVICE_MAX: usize = 256;
/// … and at least.
const DEVICE_MIN: usize = 8;
/// One call may become several requests, and others use the device too: the calls take this part of its queue. Whoever finds the queue full waits in the
/// kernel until the device answers, with the thread that serves all the others.
const QUEUE_PARTS: usize = 4;

/// Calls of the device with this number (as `st_dev`) that may be in the kernel at once.
pub(super) fn depth_of(device: u64) -> usize {
    let requests = super::sys::queue_setting(device, "nr_requests").unwrap_or(DEVICE_MAX);
    (requests / QUEUE_PARTS).clamp(DEVICE_MIN, DEVICE_MAX)
}

/// The place of a device among the lanes of a ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Lane(pub u32);

pub(super) struct Lanes<T> {
    /// May go once the ring has room.
    ready: VecDeque<(Lane, T)>,
    /// By [`Lane`]. As many as there ever were devices.
    devices: Vec<Device<T>>,
    depth_of: fn(u64) -> usize,
}

struct Device<T> {
    number: u64,
    depth: usize,
    in_kernel: usize,
    held: VecDeque<T>,
}

impl<T> Lanes<T> {
    /// `depth_of`: how many calls of a device may be in the kernel.
    pub fn new(depth_of: fn(u64) -> usize) -> Self {
        Self { ready: VecDeque::new(), devices: Vec::new(), depth_of }
    }

    /// The lane of a device's number (as `st_dev`).
    pub fn lane(&mut self, number: u64) -> Lane {
        let at = self.devices.iter().position(|d| d.number == number).unwrap_or_else(|| {
            self.devices.push(Device { number, depth: (self.depth_of)(number), in_kernel: 0, held: VecDeque::new() });
            self.devices.len() - 1
        });
        Lane(at as u32)
    }

    pub fn push(&mut self, lane: Lane, call: T) {
        self.ready.push_back((lane, call));
    }

    /// Whether nothing could go now, however much is held.
    pub fn is_empty(&self) -> bool {
        self.ready.is_empty()
    }

    /// The next call for the kernel, which counts as there from now on.
    pub fn pop(&mut self) -> Option<T> {
        while let Some((lane, call)) = self.ready.pop_front() {
            let device = &mut self.devices[lane.0 as usize];
            if device.in_kernel < device.depth {
                device.in_kernel += 1;
                return Some(call);
            }
            device.held.push_back(call);
        }
        None
    }

    /// The kernel has answered a call: the next one held may go, before any that came later.
    pub fn ended(&mut self, lane: Lane) {
        let device = &mut self.devices[lane.0 as usize];
        device.in_kernel -= 1;
        if let Some(call) = device.held.pop_front() {
            self.ready.push_front((lane, call));
        }
    }

    /// Takes out everything that is not in the kernel.
    pub fn drain(&mut self) -> Vec<T> {
        let held = self.devices.iter_mut().flat_map(|d| std::mem::take(&mut d.held));
        held.chain(self.ready.drain(..).map(|(_, call)| call)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_gets_a_part_of_what_its_queue_holds() {
        use std::os::unix::fs::MetadataExt;
        let device = std::fs::metadata(std::env::temp_dir()).unwrap().dev();
        assert!((DEVICE_MIN..=DEVICE_MAX).contains(&depth_of(device)));
        assert_eq!(depth_of(libc::makedev(4095, 77)), DEVICE_MAX / QUEUE_PARTS, "one without a queue");
    }

    #[test]
    fn a_device_that_answers_nothing_keeps_no_other_waiting_and_its_calls_stay_in_order() {
        const DEPTH: usize = 20;
        let mut lanes = Lanes::new(|_| DEPTH);
        let (hung, well) = (lanes.lane(8), lanes.lane(9));
        assert_eq!((lanes.lane(8), lanes.lane(9)), (hung, well));
        for i in 0..DEPTH + 3 {
            lanes.push(hung, i);
        }
        lanes.push(well, 10_000);
        for i in 0..DEPTH {
            assert_eq!(lanes.pop(), Some(i));
        }
        assert_eq!(lanes.pop(), Some(10_000));
        assert!(lanes.pop().is_none() && lanes.is_empty());
        lanes.ended(well);
        assert!(lanes.is_empty());
        lanes.push(hung, 20_000);
        lanes.ended(hung);
        assert_eq!(lanes.pop(), Some(DEPTH));
        assert_eq!(lanes.pop(), None);
        assert_eq!(lanes.drain(), [DEPTH + 1, DEPTH + 2, 20_000]);
    }
}
