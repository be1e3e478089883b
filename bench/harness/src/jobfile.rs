//! Reads fio's job file syntax, and refuses options that reach outside the working directory.
//!
//! fio never sees the original file. It gets the checked sections, with globals, includes and variables already resolved.

use anyhow::{Context, bail, ensure};
use std::fmt;
use std::path::{Path, PathBuf};

/// fio splits longer lines, and would read the remainder as another option.
const LINE_BYTES_MAX: usize = 4000;
const NAME_BYTES_MAX: usize = 250;
const INCLUDES_MAX: u32 = 100;
const ALIASES: [(&str, &str); 5] =
    [("readwrite", "rw"), ("blocksize", "bs"), ("wait_for_previous", "stonewall"), ("timeout", "runtime"), ("iomem", "mem")];
/// Engines that act only on the job's files.
const ENGINES: &str = "sync psync vsync pvsync pvsync2 libaio aio posixaio io_uring mmap splice falloc ftruncate filecreate filestat \
                       filedelete dircreate dirstat dirdelete null cpuio";
/// Prefixes of options that run programs, change the system or take paths from another file.
const REFUSED: &str = "exec_ read_iolog replay_redirect merge_blktrace ioscheduler cgroup profile include";
/// Prefixes of options about reporting and worker processes, which the harness sets itself.
const REPLACED: &str = "thread group_reporting new_group unified_rw_reporting percentile_list lat_percentiles clat_percentiles \
                        gtod_reduce disable_ log_ per_job_logs bwavgtime iopsavgtime";

/// A job section with the global options that precede it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Section {
    pub name: String,
    options: Vec<(String, String)>,
}

impl Section {
    pub fn get(&self, key: &str) -> Option<&str> {
        self.options.iter().find(|(known, _)| known == key).map(|(_, value)| value.as_str())
    }

    pub fn is_on(&self, key: &str) -> bool {
        self.get(key).is_some_and(|value| value != "0")
    }

    pub fn set(&mut self, key: &str, value: impl ToString) {
        self.remove(&[key]);
        self.options.push((key.into(), value.to_string()));
    }

    pub fn keep(&mut self, keys: &[&str]) {
        self.options.retain(|(key, _)| keys.contains(&key.as_str()));
    }

    pub fn remove(&mut self, keys: &[&str]) {
        self.options.retain(|(key, _)| !keys.contains(&key.as_str()));
    }
}

impl fmt::Display for Section {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "[{}]", self.name)?;
        self.options.iter().try_for_each(|(key, value)| writeln!(f, "{key}={value}"))
    }
}

/// Reads a text file.
pub type ReadFile<'a> = &'a dyn Fn(&Path) -> anyhow::Result<String>;

/// Parses `text`, the contents of `path`.
pub fn parse(path: &Path, text: &str, read: ReadFile<'_>) -> anyhow::Result<Vec<Section>> {
    let mut parser = Parser { read, global: Section::default(), sections: Vec::new(), in_global: None, includes: Vec::new(), included: 0 };
    parser.file(path, text)?;
    Ok(parser.sections)
}

struct Parser<'a> {
    read: ReadFile<'a>,
    global: Section,
    sections: Vec<Section>,
    /// `None` before the first header.
    in_global: Option<bool>,
    /// The included files that are being read.
    includes: Vec<PathBuf>,
    included: u32,
}

impl Parser<'_> {
    fn file(&mut self, path: &Path, text: &str) -> anyhow::Result<()> {
        for (number, line) in (1..).zip(text.lines().flat_map(|line| line.split('\r'))) {
            let line = line.split([';', '#']).next().unwrap_or_default();
            let line = line.trim_matches(|c: char| c.is_whitespace() || c.is_control() || c == '\u{FEFF}');
            if !line.is_empty() {
                self.line(path, line).with_context(|| format!("{}, line {number}: {line:.80}", path.display()))?;
            }
        }
        Ok(())
    }

    fn line(&mut self, path: &Path, line: &str) -> anyhow::Result<()> {
        let line = expand(line)?;

        if let Some(header) = line.strip_prefix('[') {
            let name = header.strip_suffix(']').context("the section name has no closing bracket")?.trim();
            let global = name.starts_with("global");
            ensure!(global || !name.eq_ignore_ascii_case("global"), "write [global] in lower case; fio would run this section as a job");
            self.in_global = Some(global);
            if !global {
                check_name(name)?;
                self.sections.push(Section { name: name.into(), ..self.global.clone() });
            }
            return Ok(());
        }

        let in_global = self.in_global.context("expected a [section] first")?;
        if let Some(name) = line.strip_prefix("include").and_then(|rest| rest.strip_prefix([' ', '\t', '='])) {
            return self.include(path, Path::new(name.trim()));
        }

        let (key, value) = line.split_once('=').unwrap_or((&line, "1"));
        let (key, value) = (key.trim().to_ascii_lowercase(), value.trim());
        let key = ALIASES.iter().find(|(alias, _)| *alias == key).map_or(key.as_str(), |(_, name)| name);
        check_option(key, value)?;

        let section = self.sections.last_mut().filter(|_| !in_global).unwrap_or(&mut self.global);
        match (key, value) {
            ("buffered", "0") => section.set("direct", 1),
            ("buffered", "1") => section.set("direct", 0),
            _ if is_log(key) || has_prefix(REPLACED, key) => {}
            _ => section.set(key, value),
        }
        Ok(())
    }

    /// Like fio, this looks in the working directory first and then beside the including file.
    fn include(&mut self, from: &Path, name: &Path) -> anyhow::Result<()> {
        let read = |path: PathBuf| (self.read)(&path).map(|text| (path, text));
        let (path, text) = read(name.into()).or_else(|_| read(from.with_file_name("").join(name)))?;
        self.included += 1;
        ensure!(!self.includes.contains(&path), "the file includes itself");
        ensure!(self.included <= INCLUDES_MAX, "more than {INCLUDES_MAX} includes");
        self.includes.push(path.clone());
        self.file(&path, &text)?;
        self.includes.pop();
        Ok(())
    }
}

/// Substitutes `${VARIABLE}` from the environment.
fn expand(mut rest: &str) -> anyhow::Result<String> {
    let mut line = String::new();
    while let Some((before, after)) = rest.split_once("${") {
        let (name, after) = after.split_once('}').context("the variable has no closing brace")?;
        line += before;
        line += &std::env::var(name).ok().with_context(|| format!("set the environment variable {name}"))?;
        rest = after;
    }
    line += rest;
    ensure!(line.len() <= LINE_BYTES_MAX, "the line is longer than {LINE_BYTES_MAX} bytes");
    ensure!(!line.contains(|c: char| c.is_control() && c != '\t'), "the line contains a control character");
    ensure!(!line.contains("${") && !line.contains([';', '#']), "a variable contains a comment or another variable");
    Ok(line)
}

fn has_prefix(prefixes: &str, key: &str) -> bool {
    prefixes.split(' ').any(|prefix| key.starts_with(prefix))
}

fn is_log(key: &str) -> bool {
    key.starts_with("write_") && key.ends_with("log")
}

fn check_option(key: &str, value: &str) -> anyhow::Result<()> {
    ensure!(!key.is_empty() && key.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c)), "expected `option=value`");
    // fio passes arithmetic on keywords such as $ncpus to a shell, in single quotes.
    ensure!(!(value.contains('$') && value.contains('\'')), "a value cannot have both $ and a single quote");
    match key {
        "name" => check_name(value),
        "filename" | "filename_format" | "directory" | "opendir" => value.split(':').try_for_each(check_path),
        "mem" => value.split(':').skip(1).try_for_each(check_path),
        "ioengine" if value.starts_with(['"', '\'']) => bail!("remove the quotes; fio reads them as part of the value"),
        "ioengine" if !ENGINES.split(' ').any(|engine| engine == value) => {
            bail!("this engine is unknown, or could write outside the benchmark directory; use one of: {ENGINES}")
        }
        _ if is_log(key) && !value.is_empty() => check_path(value),
        _ if has_prefix(REFUSED, key) => bail!("this option could write outside the benchmark directory; remove it"),
        _ => Ok(()),
    }
}

/// A job's name becomes part of its file names.
fn check_name(name: &str) -> anyhow::Result<()> {
    ensure!((1..=NAME_BYTES_MAX).contains(&name.len()), "a job name has 1 to {NAME_BYTES_MAX} bytes");
    check_path(name)?;
    ensure!(name.trim_matches('.') == name && !name.contains('$'), "a job name cannot contain $, or start or end with a dot");
    Ok(())
}

fn check_path(path: &str) -> anyhow::Result<()> {
    let path = ["$jobname", "$jobnum", "$filenum"].iter().fold(path.trim().to_string(), |path, keyword| path.replace(keyword, "0"));
    let escapes = path.is_empty() || path == "-" || path.starts_with('/') || path.contains("..") || path.contains(['$', '\\']);
    ensure!(!escapes, "this could write outside the benchmark directory; remove the line, or use a plain relative path");
    Ok(())
}
