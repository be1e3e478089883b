//! Prints the figures of [`many_files`] as one JSON object. It needs about 1,300 bytes in DIR per file.
//!
//! `cargo run --release -p holdfast-meta-server --features testing --example many_files -- DIR FILES`

use holdfast_meta_server::many_files::{self, Figures, Result};
use std::process::Command;

fn fields(figures: &Figures) -> String {
    figures.iter().map(|(name, value)| format!("  \"{name}\": {}", (value * 100.0).round() / 100.0)).collect::<Vec<_>>().join(",\n")
}

fn main() -> Result<()> {
    match &std::env::args().skip(1).collect::<Vec<_>>()[..] {
        [flag, dir] if flag == "--restore" => println!("{}", fields(&many_files::restore(dir.as_ref())?)),
        [dir, files] => {
            let work = tempfile::Builder::new().prefix("holdfast-bench.").tempdir_in(dir)?;
            println!("{{\n{},", fields(&many_files::fill_and_churn(work.path(), files.replace('_', "").parse()?)?));
            // The peak memory of the restore needs a process of its own.
            if !Command::new(std::env::current_exe()?).arg("--restore").arg(work.path()).status()?.success() {
                return Err("the restore failed".into());
            }
            println!("}}");
        }
        _ => return Err("usage: many_files DIR FILES".into()),
    }
    Ok(())
}
