//! The longest times of a device's recent transfers, for its [`QueueReport`]. Pure: the caller supplies the time.

use super::Class;
use holdfast_objstore_proto::queue::QueueReport;
use std::time::Duration;
use tokio::time::Instant;

/// A report covers the current period and the one before. Only a completion ends a period, so a slow device keeps its figures.
const PERIOD: Duration = Duration::from_secs(1);
/// The waits of an idle device are kept while its last replies may be on their way.
const WAITS_KEPT: Duration = Duration::from_secs(2);
/// The interval is kept for longer. Clients compare it with that of a device which is still working off the same burst.
const INTERVAL_KEPT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Default)]
struct Peaks {
    /// By class.
    queued: [Duration; 3],
    service: Duration,
    interval: Duration,
}

#[derive(Default)]
pub(super) struct History {
    /// The current period, and the one before.
    periods: [Peaks; 2],
    period_start: Option<Instant>,
    completed_at: Option<Instant>,
    /// The device has had work since then, and has completed none. A transfer that its caller abandons does not end the silence.
    silent_since: Option<Instant>,
}

pub(super) fn millis(time: Duration) -> u32 {
    time.as_millis().try_into().unwrap_or(u32::MAX)
}

impl History {
    pub fn note_start(&mut self, now: Instant) {
        if self.silent_since.is_none() {
            self.expire(now);
            self.silent_since = Some(now);
        }
    }

    /// The device has completed a transfer, or a piece of one. `has_more`: it has further work.
    pub fn note_completion(&mut self, now: Instant, class: Class, queued: Duration, service: Duration, has_more: bool) {
        if now >= *self.period_start.get_or_insert(now) + PERIOD {
            self.periods = [Peaks::default(), self.periods[0]];
            self.period_start = Some(now);
        }

        let silence = self.silent_since.map_or(service, |since| now - since);
        let peaks = &mut self.periods[0];
        peaks.queued[class as usize] = peaks.queued[class as usize].max(queued);
        peaks.service = peaks.service.max(service);
        peaks.interval = peaks.interval.max(silence.min(service));

        self.completed_at = Some(now);
        self.silent_since = has_more.then_some(now);
    }

    /// Forgets what an idle device has done.
    fn expire(&mut self, now: Instant) {
        let idle = self.completed_at.map_or(Duration::ZERO, |at| now - at);
        if idle < WAITS_KEPT {
            return;
        }

        for peaks in &mut self.periods {
            let interval = if idle < INTERVAL_KEPT { peaks.interval } else { Duration::ZERO };
            *peaks = Peaks { interval, ..Peaks::default() };
        }
    }

    /// `queued` has the longest wait among the unfinished transfers of each class.
    pub fn report(&mut self, now: Instant, queued: [Duration; 3], is_busy: bool) -> QueueReport {
        if !is_busy {
            self.expire(now);
        }

        let [current, before] = self.periods;
        let queued_ms =
            |class: Class| millis(queued[class as usize].max(current.queued[class as usize]).max(before.queued[class as usize]));
        QueueReport {
            small_ms: queued_ms(Class::Small),
            bulk_ms: queued_ms(Class::Bulk),
            background_ms: queued_ms(Class::Background),
            service_ms: millis(current.service.max(before.service)),
            interval_ms: millis(current.interval.max(before.interval)),
            silent_ms: self.silent_since.filter(|_| is_busy).map_or(0, |since| millis(now - since)),
            ..QueueReport::default()
        }
    }
}
