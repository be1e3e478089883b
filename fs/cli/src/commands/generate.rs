//! `holdfast generate`: shell completions and man pages, from the definition of the command line.

use crate::args::{Cli, Generate};
use anyhow::Context;
use clap::{Arg, ArgAction, Command, CommandFactory};
use clap_mangen::Man;
use std::io::Write;
use std::path::Path;

const EXIT_STATUS: &str = r".SH EXIT STATUS
.TP
0
Success.
.TP
1
The command failed, or a check found damage.
.TP
2
Usage error.
";

const FILES: &str = r".SH FILES
.TP
\fIDIR\fR/holdfast.json
The directories and OSDs of this host. DIR is a data directory.
.TP
\fIDIR\fR/credentials
The S3 root key, as an AWS credentials file.
.TP
\fIDIR\fR/meta
The metadata log and database.
.TP
\fIDIR\fR/osd.\fIN\fR
The shards of one OSD.
.TP
/etc/holdfast/node.toml
The settings of this host's service.
.TP
/etc/default/holdfast
The arguments of holdfast.service.
.TP
/var/lib/holdfast-service/record.json
The cluster of this host's service, which founds no other while this file exists.
.TP
/usr/share/doc/holdfast/docs/README.md
The manual. A tarball installs it under /usr/local.
";

pub fn run(command: Generate) -> anyhow::Result<()> {
    match command {
        Generate::Completions { shell } => {
            // The generator panics on a write error, so it writes to memory.
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "holdfast", &mut script);
            std::io::stdout().write_all(&script).context("cannot write the completion script")
        }
        Generate::Proto => std::io::stdout().write_all(holdfast_fs_daemon::api::PROTO.as_bytes()).context("cannot write the definition"),
        Generate::Man { dir } => {
            let mut cli = Cli::command().disable_help_subcommand(true);
            cli.build();
            std::fs::create_dir_all(&dir)
                .and_then(|()| write_pages(&cli, &[], &dir))
                .with_context(|| format!("cannot write man pages to {}", dir.display()))
        }
    }
}

/// Writes the pages of a command and its subcommands. `parents` names the pages above it.
fn write_pages(command: &Command, parents: &[&str], dir: &Path) -> std::io::Result<()> {
    let name = command.get_display_name().unwrap_or(command.get_name());
    let man = Man::new(command.clone());
    let mut page = Vec::new();
    man.render(&mut page)?;
    // The generator puts the examples under EXTRA, where man would join their lines.
    let mut page = String::from_utf8_lossy(&page).replace(".SH EXTRA\n", ".SH EXAMPLES\n.nf\n") + ".fi\n" + EXIT_STATUS;
    if let Some((before, rest)) = page.split_once(".SH SYNOPSIS\n")
        && let Some((_, after)) = rest.split_once("\n.SH ")
    {
        page = format!("{before}.SH SYNOPSIS\n{}\n.SH {after}", synopsis(command));
    }
    let mut related: Vec<String> = parents.iter().map(|parent| format!("{parent}(1)")).collect();
    if matches!(name, "holdfast" | "holdfast-up" | "holdfast-mount") {
        page += FILES;
        related.push("mount.holdfast(8)".into());
    }
    page += &format!(".SH SEE ALSO\n{}\n", related.join(", ").replace('-', r"\-"));
    std::fs::write(dir.join(man.get_filename()), page)?;
    let parents = [parents, &[name]].concat();
    command.get_subcommands().filter(|sub| !sub.is_hide_set()).try_for_each(|sub| write_pages(sub, &parents, dir))
}

/// The generator's own synopsis leaves out the values of options.
fn synopsis(command: &Command) -> String {
    let describe = |arg: &Arg| {
        let names = arg.get_value_names().into_iter().flatten().filter(|_| arg.get_action().takes_values());
        let flag = arg.get_long().map(|long| format!("--{long}")).or(arg.get_short().map(|short| format!("-{short}")));
        let words = flag.map(|flag| format!(r"\fB{flag}\fR")).into_iter().chain(names.map(|name| format!(r"\fI{name}\fR")));
        let text = Vec::from_iter(words).join(r"\ ");
        let repeats = if matches!(arg.get_action(), ArgAction::Append) { "..." } else { "" };
        if arg.is_required_set() { format!("{text}{repeats}") } else { format!("[{text}]{repeats}") }
    };
    let (positionals, options): (Vec<&Arg>, _) =
        command.get_arguments().filter(|arg| !arg.is_hide_set()).partition(|arg| arg.is_positional());
    let mut words = vec![format!(r"\fB{}\fR", command.get_bin_name().unwrap_or(command.get_name()))];
    words.extend(options.into_iter().chain(positionals).map(describe));
    words.extend(command.has_subcommands().then(|| r"\fICOMMAND\fR".into()));
    words.join(" ").replace('-', r"\-")
}
