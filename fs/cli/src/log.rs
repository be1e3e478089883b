//! The destination of the log: standard error, a file or syslog.

use anyhow::Context;
use holdfast_fs_daemon::for_terminal;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::{LazyLock, OnceLock};
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

enum Destination {
    File(File),
    Syslog,
}

static DESTINATION: OnceLock<Destination> = OnceLock::new();

/// A background process without a file logs to syslog.
pub fn redirect(file: Option<&Path>, background: bool) -> anyhow::Result<()> {
    if let Some(path) = file {
        holdfast_objstore_host::volatile::refuse_missing_device(path)?;
        let opened = File::options().append(true).create(true).mode(0o640).open(path);
        let _ = DESTINATION.set(Destination::File(opened.with_context(|| format!("cannot open the log file {}", path.display()))?));
    } else if background {
        // SAFETY: the name is a static C string.
        unsafe { libc::openlog(c"holdfast".as_ptr(), libc::LOG_PID, libc::LOG_DAEMON) };
        let _ = DESTINATION.set(Destination::Syslog);
    }
    Ok(())
}

static IS_JOURNAL: LazyLock<bool> = LazyLock::new(|| leads_to_journal(io::stderr()));

/// A child with other streams inherits the variable too.
fn leads_to_journal(stream: impl AsFd) -> bool {
    let stream = nix::sys::stat::fstat(stream).map(|file| format!("{}:{}", file.st_dev, file.st_ino));
    stream.is_ok_and(|stream| std::env::var("JOURNAL_STREAM") == Ok(stream))
}

/// What goes before a startup line on standard output, so that the journal shows a problem as a warning.
pub fn startup_prefix(line: &str) -> &'static str {
    let is_problem = matches!(line.split_once(": "), Some(("degraded" | "rebuilt" | "warning", _)));
    if is_problem && leads_to_journal(io::stdout()) { "<4>" } else { "" }
}

/// Prints why the process fails.
pub fn print_error(text: &str) {
    // Nobody may be reading.
    let _ = write_to_stderr(libc::LOG_ERR, &format!("{text}\n"));
}

/// The journal takes the priority of each line from a prefix; see sd-daemon(3).
fn write_to_stderr(priority: libc::c_int, record: &str) -> io::Result<()> {
    if !*IS_JOURNAL {
        return io::stderr().write_all(record.as_bytes());
    }
    let lines = String::from_iter(record.lines().map(|line| format!("<{priority}>{line}\n")));
    io::stderr().write_all(lines.as_bytes())
}

pub struct Writers;

impl MakeWriter<'_> for Writers {
    type Writer = Writer;

    fn make_writer(&self) -> Writer {
        Writer { priority: libc::LOG_INFO }
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Writer {
        let priority = match *event.level() {
            Level::ERROR => libc::LOG_ERR,
            Level::WARN => libc::LOG_WARNING,
            Level::INFO => libc::LOG_INFO,
            _ => libc::LOG_DEBUG,
        };
        Writer { priority }
    }
}

/// Takes one whole record per call.
pub struct Writer {
    priority: libc::c_int,
}

impl Write for Writer {
    fn write(&mut self, given: &[u8]) -> io::Result<usize> {
        let reworded = for_terminal(&String::from_utf8_lossy(given));
        let record = reworded.as_bytes();
        match DESTINATION.get() {
            None => write_to_stderr(self.priority, &reworded)?,
            Some(Destination::File(file)) => (&*file).write_all(record)?,
            Some(Destination::Syslog) => {
                let len = libc::c_int::try_from(record.trim_ascii_end().len()).map_err(io::Error::other)?;
                // Common configurations of syslog drop lower priorities.
                let priority = self.priority.min(libc::LOG_NOTICE);
                // SAFETY: the precision limits the read to the record.
                unsafe { libc::syslog(priority, c"%.*s".as_ptr(), len, record.as_ptr()) };
            }
        }
        Ok(given.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
