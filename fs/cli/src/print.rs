//! Replaces the standard printing macros, which panic if the output cannot be written.
//!
//! Most commands end by SIGPIPE when their reader leaves. Those that serve or restore must go on, and print nothing more.

use std::fmt::Arguments;
use std::io::{self, Write};
use std::sync::OnceLock;

macro_rules! print {
    ($($text:tt)*) => { $crate::print::to_stdout(format_args!($($text)*)) };
}

macro_rules! println {
    () => { print!("\n") };
    ($($text:tt)*) => { print!("{}\n", format_args!($($text)*)) };
}

macro_rules! eprint {
    ($($text:tt)*) => { $crate::print::to_stderr(format_args!($($text)*)) };
}

macro_rules! eprintln {
    () => { eprint!("\n") };
    ($($text:tt)*) => { eprint!("{}\n", format_args!($($text)*)) };
}

static FAILURE: OnceLock<io::Error> = OnceLock::new();

pub fn to_stdout(text: Arguments<'_>) {
    if let Err(error) = io::stdout().write_fmt(text)
        && error.kind() != io::ErrorKind::BrokenPipe
    {
        FAILURE.get_or_init(|| error);
    }
}

pub fn to_stderr(text: Arguments<'_>) {
    let _ = io::stderr().write_fmt(text);
}

/// Fails if output was lost although it had a reader, as on a full disk.
pub fn check() -> anyhow::Result<()> {
    FAILURE.get().map_or(Ok(()), |error| Err(anyhow::anyhow!("cannot write the output: {error}")))
}
