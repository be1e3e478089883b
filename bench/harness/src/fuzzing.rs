//! What the benchmark parses, for fuzzing.

use crate::job::{Job, Kind, embedded};
use crate::results::Results;
use crate::{Address, Limits, draw, fio, jobfile, s3};
use std::path::Path;
use std::sync::LazyLock;

/// One of fio's reports or logs.
pub fn report(text: &str) {
    static JOBS: LazyLock<Vec<Job>> = LazyLock::new(embedded);
    let _ = fio::parse(text, &JOBS[text.len() % JOBS.len()]);
    fio::add_log(&mut Vec::new(), text, 100.0);
}

/// The built-in job files.
pub fn jobs() -> Vec<Vec<u8>> {
    embedded().iter().map(|job| job.setup.iter().chain(&job.measured).map(ToString::to_string).collect::<String>().into_bytes()).collect()
}

/// The text that fio gets has no sections besides those that were checked.
pub fn job(bytes: &[u8]) {
    let (path, read) = (Path::new("job.fio"), |_: &Path| Ok("bs=8k".to_string()));
    for job in Job::parse(path, &String::from_utf8_lossy(bytes), Kind::User(0), &read).unwrap_or_default() {
        let text: String = job.measured.iter().map(ToString::to_string).collect();
        if let Ok(again) = jobfile::parse(path, &text, &read) {
            assert_eq!(again.len(), job.measured.len());
        }
    }
}

pub fn results() -> Vec<Vec<u8>> {
    let results = Results { benchmark: Default::default(), environment: Default::default(), rows: vec![Default::default()] };
    vec![serde_json::to_vec(&results).expect("results have a JSON form")]
}

/// Results that decode can be drawn.
pub fn result(bytes: &[u8]) {
    if let Ok(text) = std::str::from_utf8(bytes) {
        let _ = draw::render(text);
    }
}

pub fn inputs() -> Vec<Vec<u8>> {
    let chunked = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n0\r\n\r\n";
    ["iops=1014,bps=254M", "https://[::1]:9000/home", "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nab", chunked].map(Vec::from).into()
}

/// Volume limits, bucket URLs and HTTP responses.
pub fn input(mut bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let _ = (text.parse::<Limits>(), text.parse::<Address>());
    let _ = s3::response::parse(&mut bytes, &mut Vec::new());
}
