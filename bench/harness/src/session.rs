//! One run of a benchmark: its progress, notes and failures, and the report at the end.
//!
//! A target that fails gets a note instead of a figure. The other targets continue, and the command fails after writing the report.

use crate::cell::{Cell, Sample};
use crate::options::Common;
use crate::progress::Progress;
use crate::results::{Benchmark, Environment, Results, Row};
use crate::target::Target;
use crate::{date, draw, machine};
use anyhow::{Context, ensure};
use serde_json::Value;
use std::io::Write;
use std::time::Duration;

pub struct Session {
    pub common: Common,
    pub environment: Environment,
    pub progress: Progress,
    pub failures: Vec<String>,
}

impl Session {
    pub fn start(common: Common) -> anyhow::Result<Session> {
        if let Some(out) = &common.out {
            std::fs::create_dir_all(out).with_context(|| format!("cannot create {}", out.display()))?;
            // Finds an unwritable directory before the measurements instead of after them.
            crate::place::Scratch::make(out)?;
        }

        let environment = Environment {
            kernel: machine::kernel(),
            cpu: machine::cpu(),
            cores: machine::cores(),
            memory_bytes: machine::memory_bytes(),
            rounds: common.rounds,
            quick: common.quick,
            date: date::now(),
            version: env!("CARGO_PKG_VERSION").into(),
            placement: "unpinned".into(),
            command: command_line(std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned())),
            commit: option_env!("HOLDFAST_COMMIT").unwrap_or_default().into(),
            ..Environment::default()
        };
        let mut session = Session { common, environment, progress: Progress::start(), failures: Vec::new() };

        if cfg!(debug_assertions) {
            session.note("This is a test build. It is much slower than a release, so its figures say nothing about Holdfast's speed.");
        }
        if session.common.quick {
            session.note("This quick run is a smoke test. Its figures are too noisy to publish.");
        }
        Ok(session)
    }

    pub fn note(&mut self, note: &str) {
        if !self.environment.notes.iter().any(|known| known == note) {
            self.environment.notes.push(note.into());
        }
    }

    pub fn setting(&mut self, flag: &str, value: impl ToString) {
        self.environment.settings.insert(flag.into(), value.to_string());
    }

    /// Records the configuration of the Holdfast mount under test.
    pub fn describe(&mut self, target: &Target) {
        let Some(daemon) = &target.daemon else { return };
        let (mount, cluster) = (daemon.mount_status(), daemon.cluster_status());
        let text = |value: &Value| value.as_str().unwrap_or_default().to_string();
        let mounted =
            |bucket: &&Value| if mount["bucket"].is_string() { bucket["name"] == mount["bucket"] } else { bucket["mount"].is_string() };
        let e = &mut self.environment;
        e.code = text(&cluster["buckets"].as_array().and_then(|buckets| buckets.iter().find(mounted)).unwrap_or(cluster)["code"]);
        e.version = text(&mount["version"]);
        e.transport = text(&mount["mount"]["transport"]);
        e.binding = text(&mount["mount"]["binding"]);
        e.budget_bytes = mount["memory_bytes"].as_u64();
        if let Some(health) = cluster["health"].as_str().filter(|health| *health != "ok") {
            self.note(&format!("The cluster was {health} at the start, so writes may have used another code."));
        }
    }

    /// Runs one step of a job, unless the target has already failed it. Only an interrupt is returned as an error.
    pub fn step(
        &mut self,
        cell: &mut Cell,
        target: &str,
        work: impl FnOnce(&mut Session) -> anyhow::Result<Option<Sample>>,
    ) -> anyhow::Result<()> {
        let label = format!("{}: {target}", cell.row.job);
        let Some(samples) = cell.samples(target) else { return Ok(()) };
        self.progress.label(label.clone());
        let outcome = work(self);
        self.common.stop.check()?;
        match outcome {
            Ok(sample) => samples.extend(sample),
            Err(error) => {
                self.failures.push(format!("{label} failed: {error:#}"));
                *cell.samples(target) = None;
            }
        }
        Ok(())
    }

    /// A measured [`Session::step`].
    pub fn turn(&mut self, cell: &mut Cell, target: &str, work: impl FnOnce(&mut Session) -> anyhow::Result<Sample>) -> anyhow::Result<()> {
        self.step(cell, target, |session| work(session).map(Some))?;
        self.progress.advance(cell.seconds);
        Ok(())
    }

    /// Calls `wait`, which returns whether the background work of `target` ended within `timeout`. The report notes if it did not.
    pub fn settle(&mut self, target: &str, timeout: Duration, wait: impl FnOnce() -> anyhow::Result<bool>) -> anyhow::Result<bool> {
        if timeout.is_zero() {
            self.note("The run did not wait for background work between turns.");
            return Ok(false);
        }
        let has_ended = wait()?;
        if !has_ended {
            self.note(&format!("{target} still had background work {timeout:?} after some turns."));
        }
        Ok(has_ended)
    }

    /// Writes the report and prints its summary.
    pub fn finish(mut self, benchmark: Benchmark, rows: Vec<Row>) -> anyhow::Result<()> {
        let busy = rows.iter().filter(|row| 2 * row.flagged_rounds.len() > self.common.rounds as usize).count();
        if busy > 0 {
            self.note(&format!("Other processes used the CPU in most rounds of {busy} of {} jobs.", rows.len()));
        }
        let Session { common, mut environment, progress, failures } = self;
        drop(progress);
        environment.notes.extend(failures.iter().cloned());
        environment.drive = environment.drives.iter().map(|drive| drive.description.as_str()).collect::<Vec<_>>().join("; ");
        let results = Results { benchmark, environment, rows };
        let _ = std::io::stdout().write_all(draw::terminal(&results).as_bytes());
        if let Some(out) = &common.out {
            draw::write(&results, out)?;
            eprintln!("report: {}", out.join("report.html").display());
        }
        ensure!(failures.is_empty(), "{} of the runs failed. The first: {}", failures.len(), failures[0]);
        Ok(())
    }
}

fn command_line(arguments: impl Iterator<Item = String>) -> String {
    let is_plain = |word: &str| !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "+,-./:=_".contains(c));
    let quoted = arguments.map(|word| if is_plain(&word) { word } else { format!("'{}'", word.replace('\'', r"'\''")) });
    std::iter::once("holdfast".into()).chain(quoted).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_can_be_pasted_into_a_shell() {
        let line = command_line(["--code=4+2", "/my disk", "it's", ""].map(String::from).into_iter());
        assert_eq!(line, r"holdfast --code=4+2 '/my disk' 'it'\''s' ''");
    }
}
