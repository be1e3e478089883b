//! Stall detection for one attempt. An attempt may take any time as long as its connection moves bytes.

use crate::bucket::Failure;
use crate::socket::Meter;
use aws_sdk_s3::config::http::HttpRequest;
use hyper::http::Extensions;
use hyper_util::client::legacy::connect::CaptureConnection;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone)]
pub struct Progress {
    pub started: Instant,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    connection: Option<CaptureConnection>,
    moved: Option<Instant>,
    longest_silence: Duration,
}

impl State {
    fn meter(&self) -> Option<Meter> {
        let mut extras = Extensions::new();
        self.connection.as_ref()?.connection_metadata().as_ref()?.get_extras(&mut extras);
        extras.remove()
    }
}

impl Progress {
    pub fn start() -> Progress {
        Progress { started: Instant::now(), state: Arc::default() }
    }

    pub fn is(&self, other: &Progress) -> bool {
        Arc::ptr_eq(&self.state, &other.state)
    }

    /// Marks a request as part of this attempt. The transport then calls [`Progress::attach`].
    pub fn mark(&self) -> impl Fn(&mut HttpRequest) + Send + Sync + use<> {
        let progress = self.clone();
        move |request| request.add_extension(progress.clone())
    }

    pub fn attach(&self, connection: CaptureConnection) {
        self.state.lock().connection = Some(connection);
    }

    /// When the attempt was last seen to move a byte.
    pub fn moved(&self) -> Option<Instant> {
        self.state.lock().moved
    }

    pub fn longest_silence(&self) -> Duration {
        self.state.lock().longest_silence
    }

    /// Runs `request` until it has moved no byte for `limit`.
    pub async fn watch<T>(&self, limit: Duration, request: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        let mut request = Box::pin(request);
        loop {
            if let Ok(result) = timeout(SAMPLE_INTERVAL, &mut request).await {
                return result;
            }
            let mut state = self.state.lock();
            let meter = state.meter();
            state.moved = state.moved.max(meter.as_ref().and_then(Meter::last_moved).filter(|moved| *moved > self.started));
            let silence = state.moved.unwrap_or(self.started).elapsed();
            state.longest_silence = state.longest_silence.max(silence);
            if silence >= limit {
                meter.inspect(Meter::abort);
                return Err(Failure { is_stall: true, ..Failure::new(format!("no answer for {} s", silence.as_secs())) });
            }
        }
    }
}
