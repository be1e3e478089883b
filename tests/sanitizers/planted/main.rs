//! One bug for each sanitizer, named by the argument. With any other argument the program is correct.

use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

static mut UNGUARDED: u64 = 0;
/// Makes the threads take turns without synchronising them.
static TURN: AtomicU8 = AtomicU8::new(0);

/// A busy loop would push the racing access out of the sanitizer's history, which then drops the report.
fn wait_for(turn: u8) {
    while TURN.load(Relaxed) != turn {
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
}

fn main() {
    let bug = std::env::args().nth(1).unwrap_or_default();
    if bug == "address" {
        let freed = std::hint::black_box(vec![1u8]).leak().as_mut_ptr();
        unsafe {
            drop(Box::from_raw(freed));
            freed.read_volatile();
        }
    }

    let races = bug == "thread";
    let guarded = Arc::new(Mutex::new(0));
    std::thread::scope(|scope| {
        for (turn, guarded) in (0..).zip([guarded.clone(), guarded]) {
            scope.spawn(move || {
                wait_for(turn);
                if races {
                    unsafe { UNGUARDED += 1 };
                }
                TURN.fetch_add(1, Relaxed);
                wait_for(2);
                (0..1000).for_each(|_| *guarded.lock().unwrap() += 1);
            });
        }
    });
}
