//! Reads certificates, keys and passwords as editors and other systems save them. Errors never quote a file.

use anyhow::{Context, ensure};
use holdfast_objstore_host::credentials;
use std::io::Read;
use std::path::Path;

/// Enough for a bundle of all public authorities.
const FILE_BYTES_MAX: u64 = 4 << 20;

pub fn read_text(flag: &str, path: &Path) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
    read.with_context(|| format!("cannot read {flag} {}", path.display()))?;
    Ok(credentials::decode(&bytes).trim_start_matches('\u{FEFF}').into())
}

/// A file that has a section ending in `label`, with plain line ends and without indentation.
pub fn read_pem(flag: &str, path: &Path, label: &str) -> anyhow::Result<Vec<u8>> {
    // `cat` joins two markers if the first file lacks its last line end.
    let text = read_text(flag, path)?.replace('\u{A0}', " ").replace('\u{FEFF}', "").replace("----------BEGIN", "-----\n-----BEGIN");
    let file = format!("{flag} {}", path.display());
    ensure!(text.contains(&format!("{label}-----")), "{file} holds no {} in PEM format", label.to_lowercase());
    let is_encrypted = text.contains("BEGIN ENCRYPTED") || text.contains("4,ENCRYPTED");
    ensure!(!is_encrypted || label != "PRIVATE KEY", "{file} has a passphrase; remove it with `openssl pkey -in FILE -out NEWFILE`");
    Ok(text.split(['\r', '\n']).map(str::trim).filter(|line| !line.is_empty()).flat_map(|line| [line, "\n"]).collect::<String>().into())
}
