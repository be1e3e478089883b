//! The jobs of `bench sharing`.

use crate::results::Row;

const LARGE_BYTES: usize = 1 << 20;
/// These two sizes are those of IO500's hard phases. They are aligned with no page or block.
const UNALIGNED_BYTES: usize = 47_008;
const SMALL_FILE_BYTES: usize = 3_901;

/// Where the writers put their records.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Pattern {
    OwnFile,
    Regions,
    Strided,
    OwnDirectory,
    OneDirectory,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Writers {
    All,
    One,
    /// The second mount follows the writer's file, or lists its directory.
    OneObserved,
}

#[derive(Clone, Copy)]
pub struct Job {
    pub name: &'static str,
    title: &'static str,
    pub pattern: Pattern,
    pub record_bytes: usize,
    pub writers: Writers,
    /// The job that does the same work without sharing.
    pub apart: Option<&'static str>,
}

pub const JOBS: [Job; 11] = [
    Job {
        name: "own-file-1m",
        title: "1 MiB writes, each writer to its own file",
        pattern: Pattern::OwnFile,
        record_bytes: LARGE_BYTES,
        writers: Writers::All,
        apart: None,
    },
    Job {
        name: "one-file-regions-1m",
        title: "1 MiB writes to separate regions of one file",
        pattern: Pattern::Regions,
        record_bytes: LARGE_BYTES,
        writers: Writers::All,
        apart: Some("own-file-1m"),
    },
    Job {
        name: "own-file-47k",
        title: "47 kB writes, each writer to its own file",
        pattern: Pattern::OwnFile,
        record_bytes: UNALIGNED_BYTES,
        writers: Writers::All,
        apart: None,
    },
    Job {
        name: "one-file-regions-47k",
        title: "47 kB writes to separate regions of one file",
        pattern: Pattern::Regions,
        record_bytes: UNALIGNED_BYTES,
        writers: Writers::All,
        apart: Some("own-file-47k"),
    },
    Job {
        name: "one-file-strided-47k",
        title: "47 kB writes, interleaved in one file",
        pattern: Pattern::Strided,
        record_bytes: UNALIGNED_BYTES,
        writers: Writers::All,
        apart: Some("own-file-47k"),
    },
    Job {
        name: "own-directory",
        title: "new 4 kB files, each writer in its own directory",
        pattern: Pattern::OwnDirectory,
        record_bytes: SMALL_FILE_BYTES,
        writers: Writers::All,
        apart: None,
    },
    Job {
        name: "one-directory",
        title: "new 4 kB files in one directory",
        pattern: Pattern::OneDirectory,
        record_bytes: SMALL_FILE_BYTES,
        writers: Writers::All,
        apart: Some("own-directory"),
    },
    Job {
        name: "growing-file",
        title: "47 kB writes by one writer",
        pattern: Pattern::OwnFile,
        record_bytes: UNALIGNED_BYTES,
        writers: Writers::One,
        apart: None,
    },
    Job {
        name: "growing-file-followed",
        title: "47 kB writes by one writer, while another mount follows the file",
        pattern: Pattern::OwnFile,
        record_bytes: UNALIGNED_BYTES,
        writers: Writers::OneObserved,
        apart: Some("growing-file"),
    },
    Job {
        name: "filling-directory",
        title: "new 4 kB files by one writer",
        pattern: Pattern::OneDirectory,
        record_bytes: SMALL_FILE_BYTES,
        writers: Writers::One,
        apart: None,
    },
    Job {
        name: "filling-directory-listed",
        title: "new 4 kB files by one writer, while another mount lists them every second",
        pattern: Pattern::OneDirectory,
        record_bytes: SMALL_FILE_BYTES,
        writers: Writers::OneObserved,
        apart: Some("filling-directory"),
    },
];

impl Job {
    /// Whether each record is a file of its own.
    pub fn creates_files(&self) -> bool {
        matches!(self.pattern, Pattern::OwnDirectory | Pattern::OneDirectory)
    }

    pub fn writers(&self, workers: usize) -> usize {
        if self.writers == Writers::All { workers } else { 1 }
    }

    pub fn row(&self, workers: usize) -> Row {
        let unit = if self.creates_files() { "files/s" } else { "writes/s" };
        Row { job: self.name.into(), title: self.title.into(), unit: unit.into(), depth: self.writers(workers) as u32, ..Row::default() }
    }
}
