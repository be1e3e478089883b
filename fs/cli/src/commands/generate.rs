//! `holdfast generate`: shell completions and man pages, from the definition of the command line.

use crate::args::{Cli, Generate};
use anyhow::Context;
use clap::CommandFactory;
use std::io::Write;

pub fn run(command: Generate) -> anyhow::Result<()> {
    match command {
        Generate::Completions { shell } => {
            // The generator panics on a write error, so it writes to memory.
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "holdfast", &mut script);
            std::io::stdout().write_all(&script).context("cannot write the completion script")
        }
        Generate::Man { dir } => std::fs::create_dir_all(&dir)
            .and_then(|()| clap_mangen::generate_to(Cli::command(), &dir))
            .with_context(|| format!("cannot write man pages to {}", dir.display())),
    }
}
