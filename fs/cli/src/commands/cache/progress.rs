//! The progress of `holdfast cache warm` on standard error: a bar on a terminal, and otherwise an occasional line.

use crate::output::human;
use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};

const BAR_WIDTH: u64 = 24;
const LINE_EVERY: Duration = Duration::from_secs(10);

pub struct Progress {
    total_bytes: u64,
    is_terminal: bool,
    begun: Instant,
    printed: Instant,
}

impl Progress {
    pub fn new(total_bytes: u64) -> Progress {
        Progress { total_bytes, is_terminal: std::io::stderr().is_terminal(), begun: Instant::now(), printed: Instant::now() }
    }

    pub fn show(&mut self, bytes: u64) {
        let line = line(bytes, self.total_bytes, self.begun.elapsed());
        if self.is_terminal {
            print(&format!("\r{line}\x1b[K"));
        } else if self.printed.elapsed() >= LINE_EVERY {
            print(&(line + "\n"));
            self.printed = Instant::now();
        }
    }

    /// Makes way for another message.
    pub fn clear(&self) {
        if self.is_terminal {
            print("\r\x1b[K");
        }
    }
}

/// Progress that cannot be shown is no reason to stop.
fn print(text: &str) {
    let _ = std::io::stderr().write_all(text.as_bytes());
}

/// Files may have grown since `total` was counted.
fn line(bytes: u64, total: u64, elapsed: Duration) -> String {
    let total = total.max(bytes);
    let part_of = |whole: u64| (u128::from(bytes) * u128::from(whole)).checked_div(total.into()).map_or(whole, |part| part as u64);
    let rate = (bytes as f64 / elapsed.as_secs_f64().max(0.001)) as u64;
    let left = (total - bytes).checked_div(rate).map_or(String::new(), |seconds| format!(", {}:{:02} left", seconds / 60, seconds % 60));
    let (bar, width) = ("#".repeat(part_of(BAR_WIDTH) as usize), BAR_WIDTH as usize);
    format!("[{bar:<width$}] {:>3} % of {}, {}/s{left}", part_of(100), human(total), human(rate))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bar_shows_the_share_the_rate_and_the_time_left() {
        assert_eq!(line(1 << 30, 4 << 30, Duration::from_secs(32)), "[######                  ]  25 % of 4.0 GiB, 32.0 MiB/s, 1:36 left");
        assert_eq!(line(0, 0, Duration::ZERO), "[########################] 100 % of 0 B, 0 B/s");
    }
}
