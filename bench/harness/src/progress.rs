//! Progress on standard error: one bar with an ETA on a terminal, and otherwise a line for each tenth of the work.

use parking_lot::Mutex;
use std::io::{IsTerminal, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

const BAR_WIDTH: usize = 20;

/// Work is counted in expected seconds. The ETA scales the remaining work by the pace so far.
#[derive(Default)]
struct State {
    total: f64,
    done: f64,
    /// Elapsed seconds at the last completed step.
    done_at: f64,
    label: String,
    closed: bool,
}

impl State {
    fn fraction(&self) -> f64 {
        if self.total > 0.0 { (self.done / self.total).min(1.0) } else { 0.0 }
    }

    fn line(&self, elapsed: f64) -> String {
        // The margin keeps a slow start from dominating the first estimates.
        let margin = (self.total / 10.0).max(1.0);
        let pace = (self.done_at + margin) / (self.done + margin);
        let left = ((self.total - self.done) * pace - (elapsed - self.done_at)).ceil() as u64;
        let bar = "#".repeat((self.fraction() * BAR_WIDTH as f64) as usize);
        format!("[{bar:-<BAR_WIDTH$}] {:3.0}% ETA {}:{:02} {}", self.fraction() * 100.0, left / 60, left % 60, self.label)
    }
}

pub struct Progress {
    state: Arc<Mutex<State>>,
    start: Instant,
    terminal: bool,
}

impl Progress {
    pub fn start() -> Progress {
        let (state, start, terminal) = (Arc::<Mutex<State>>::default(), Instant::now(), std::io::stderr().is_terminal());
        let shared = state.clone();
        if terminal {
            std::thread::spawn(move || {
                loop {
                    std::thread::sleep(Duration::from_millis(250));
                    let state = shared.lock();
                    if state.closed {
                        return;
                    }
                    if state.total > 0.0 {
                        // Line wrapping is off while the bar is drawn, so it stays on one line of a narrow terminal.
                        print(&format!("\r\x1b[?7l{}\x1b[K\x1b[?7h", state.line(start.elapsed().as_secs_f64())));
                    }
                }
            });
        }
        Progress { state, start, terminal }
    }

    pub fn plan(&self, seconds: f64) {
        self.state.lock().total += seconds;
    }

    pub fn label(&self, label: String) {
        self.state.lock().label = label;
    }

    /// Prints a sentence above the bar.
    pub fn say(&self, sentence: &str) {
        print(&format!("{}{sentence}\n", if self.terminal { "\r\x1b[K" } else { "" }));
    }

    pub fn advance(&self, seconds: f64) {
        let mut state = self.state.lock();
        let before = (state.fraction() * 10.0).floor();
        state.done += seconds;
        state.done_at = self.start.elapsed().as_secs_f64();
        if !self.terminal && (state.fraction() * 10.0).floor() > before {
            print(&(state.line(state.done_at) + "\n"));
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.state.lock().closed = true;
        if self.terminal {
            print("\r\x1b[K");
        }
    }
}

/// A closed terminal must not prevent the cleanup.
fn print(text: &str) {
    let _ = std::io::stderr().write_all(text.as_bytes());
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_eta_follows_the_pace_and_counts_down() {
        let state = super::State { total: 100.0, done: 50.0, done_at: 110.0, label: "job".into(), closed: false };
        assert_eq!(state.line(115.0), "[##########----------]  50% ETA 1:35 job");
        assert!(state.line(999.0).contains("ETA 0:00"));
    }
}
