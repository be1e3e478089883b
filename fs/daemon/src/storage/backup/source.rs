//! A backup that can be read several times. A restore verifies all of it before it changes anything.

use anyhow::{Context, ensure};
use holdfast_meta_server::image::Reader;
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_host::layout;
use std::fs::{File, OpenOptions};
use std::io::{self, BufReader, Read, Seek, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

const BUFFER_BYTES: usize = 1 << 20;

pub struct Source {
    name: String,
    file: File,
}

impl Source {
    /// `-` is the standard input. A pipe is copied to a file without a name in the data directory `data`. Blocks.
    pub fn new(path: &Path, data: &Path) -> anyhow::Result<Source> {
        let (name, file) = match path == Path::new("-") {
            true => ("the standard input".into(), io::stdin().as_fd().try_clone_to_owned().map(File::from)),
            false => (path.display().to_string(), File::open(path)),
        };
        let unusable = || format!("{name} cannot be used");
        let file = file.with_context(|| format!("cannot open {name}")).with_context(unusable)?;

        let found = file.metadata()?;
        let file = if found.is_file() || found.is_dir() { file } else { copy_stream(file, data).with_context(unusable)? };
        Ok(Source { name, file })
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Starts again at the beginning, so an earlier reader must not be used any more.
    pub fn open(&self) -> anyhow::Result<Reader<BufReader<File>>> {
        let mut file = self.file.try_clone()?;
        file.rewind()?;
        Ok(Reader::open(BufReader::with_capacity(BUFFER_BYTES, file))?)
    }
}

/// The stream may have been decrypted, so its copy goes where the metadata is anyway. The copy ends at the first damaged block.
fn copy_stream(from: File, data: &Path) -> anyhow::Result<File> {
    ensure!(
        layout::read(&RealDisk::new(), data)?.is_some(),
        "{} has no {}; pass another data directory, or put the copy there that was kept with the backup",
        data.display(),
        layout::FILE
    );
    let path = data.join(format!("restore.{}", std::process::id()));
    let to = OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(&path);
    let to = to.with_context(|| format!("cannot create a temporary file in {}", data.display()))?;
    std::fs::remove_file(&path)?;

    let mut tee = Tee { from, to, failure: None };
    let verified = verify(&mut tee);
    if let Some(failure) = tee.failure {
        return Err(failure).with_context(|| format!("cannot write a temporary copy to {}", data.display()));
    }
    verified?;
    Ok(tee.to)
}

fn verify(from: impl Read) -> io::Result<()> {
    let mut reader = Reader::open(BufReader::with_capacity(BUFFER_BYTES, from))?;
    while reader.block(|_, _| {})? {}
    Ok(())
}

struct Tee {
    from: File,
    to: File,
    /// The reader would report a failed write as damage of the backup.
    failure: Option<io::Error>,
}

impl Read for Tee {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.from.read(buffer)?;
        if let Err(error) = self.to.write_all(&buffer[..count]) {
            return Err(self.failure.insert(error).kind().into());
        }
        Ok(count)
    }
}
