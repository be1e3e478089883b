//! `holdfast cluster rotate`: prints the file for `up --rotate-to`.

use super::token::make_output_private;
use anyhow::Context;
use holdfast_fs_daemon::admin::client::data_directory;
use holdfast_fs_daemon::storage::files;
use holdfast_fs_daemon::storage::ownership::read_as_owner;
use holdfast_fs_daemon::storage::rotation::KeyFile;
use std::io::Write;
use std::path::Path;

pub fn run(data: &Path, forced: bool) -> anyhow::Result<()> {
    let data = data_directory(data);
    let file = KeyFile { forced, ..read_as_owner(&data, || KeyFile::for_directory(&data))? };
    let mut bytes = files::encode(&file)?;
    bytes.push(b'\n');

    make_output_private().context("other users could read the keys")?;
    let mut output = std::io::stdout();
    output.write_all(&bytes).and_then(|()| output.flush()).context("cannot write the keys")?;

    eprintln!("these are the keys of {}; nothing has changed yet", file.sealing);
    if forced {
        eprintln!("S3 keys, webhooks and replica tokens that were stored under a lost key must be created again");
    }
    eprintln!("next: stop all mounts and nodes, and start each node with --rotate-to and this file");
    Ok(())
}
