//! Text files that users name on the command line, as their editors save them.

use anyhow::{Context, ensure};
use std::io::Read;
use std::path::Path;

/// A settings file with 10,000 buckets and as many keys is smaller.
const BYTES_MAX: u64 = 64 << 20;

/// Reads UTF-8, or UTF-16 with a byte-order mark. `-` is standard input. Bytes of another encoding become U+FFFD.
pub fn read_lossy(path: &Path) -> anyhow::Result<String> {
    let (mut bytes, source) = (Vec::new(), if path == Path::new("-") { Path::new("/dev/stdin") } else { path });
    let read = std::fs::File::open(source).and_then(|file| file.take(BYTES_MAX + 1).read_to_end(&mut bytes));
    let length = read.with_context(|| format!("cannot read {}", path.display()))?;
    ensure!(length as u64 <= BYTES_MAX, "{} has more than {} MiB", path.display(), BYTES_MAX >> 20);
    Ok(holdfast_objstore_host::credentials::decode(&bytes).trim_start_matches('\u{feff}').into())
}

/// The same for a file without comments, in which such bytes would change a name.
pub fn read(path: &Path) -> anyhow::Result<String> {
    let text = read_lossy(path)?;
    ensure!(!text.contains(char::REPLACEMENT_CHARACTER), "{} is not UTF-8; save it in that encoding", path.display());
    Ok(text)
}
