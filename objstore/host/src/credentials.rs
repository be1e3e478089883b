//! The key pair of the S3 door, in the AWS shared-credentials format (profile `default`), mode 0600.

use anyhow::{Context, bail, ensure};
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::text::shell_word;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

#[derive(Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Credentials {
    pub access_key: String,
    pub secret_key: String,
}

/// The region clients sign for unless they say another.
pub const REGION: &str = "us-east-1";

pub const ACCESS_KEY_BYTES_MIN: usize = 3;
pub const SECRET_KEY_BYTES_MIN: usize = 8;

const LETTERS: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";

/// Makes a random pair: 20 letters and 40 letters, as AWS keys are long.
pub fn generate(random: [u8; 60]) -> Credentials {
    let text: String = random.iter().map(|b| LETTERS[(b & 31) as usize] as char).collect();
    Credentials { access_key: text[..20].to_string(), secret_key: text[20..].to_string() }
}

pub fn store(disk: &dyn Disk, path: &Path, keys: &Credentials) -> anyhow::Result<()> {
    let text = format!(
        "# Holdfast's S3 keys. Use them with AWS_SHARED_CREDENTIALS_FILE={}\n[default]\naws_access_key_id = {}\naws_secret_access_key = {}\nregion = {REGION}\n",
        path.display(),
        keys.access_key,
        keys.secret_key
    );
    disk.write_small(path, text.as_bytes(), 0o600).with_context(|| format!("cannot write {}", path.display()))
}

/// Gives every other data folder that is there the same keys, so that they outlive the folder that has them.
pub fn spread(disk: &dyn Disk, from: &Path, folders: &[&Path]) -> anyhow::Result<()> {
    let Some(bytes) = disk.read_small(from)? else { return Ok(()) };
    let Some(name) = from.file_name() else { return Ok(()) };
    for path in folders.iter().map(|d| d.join(name)).filter(|p| p != from) {
        let same = disk.read_small(&path).is_ok_and(|there| there.as_deref() == Some(&bytes[..]));
        if !same && let Err(e) = disk.write_small(&path, &bytes, 0o600) {
            tracing::warn!("{} has no copy of the credentials: {e}", path.display());
        }
    }
    Ok(())
}

/// The credentials file of one data directory.
struct KeyFile {
    path: PathBuf,
    bytes: Vec<u8>,
    modified: Option<SystemTime>,
}

impl KeyFile {
    fn read(disk: &dyn Disk, path: &Path) -> anyhow::Result<Option<Self>> {
        let modified = || std::fs::metadata(path).and_then(|metadata| metadata.modified()).ok();
        Ok(disk.read_small(path)?.map(|bytes| Self { path: path.into(), bytes, modified: modified() }))
    }

    fn keys(&self) -> anyhow::Result<Credentials> {
        parse(&decode(&self.bytes)).with_context(|| format!("{} has no usable profile [default]", self.path.display()))
    }

    /// Whether the file cannot be an attempt to set keys: it is too short to hold one, or it is binary.
    fn is_damaged(&self) -> bool {
        let text = decode(&self.bytes);
        let is_binary = text.contains(|c: char| c.is_control() && !c.is_whitespace());
        text.trim().len() < SECRET_KEY_BYTES_MIN || is_binary && !text.replace('\0', "").to_lowercase().contains("access")
    }
}

/// The cluster's keys, from the file at `path`. An edit is never undone, because that would keep a revoked key valid: it is an error
/// if the file does not parse, or if a newer copy in `folders` has other keys.
///
/// A missing or damaged file is restored from the newest copy. The damaged file is kept as `credentials.damaged`.
pub fn find(disk: &dyn Disk, path: &Path, folders: &[&Path]) -> anyhow::Result<Credentials> {
    let primary = KeyFile::read(disk, path)?;
    let others = folders.iter().filter_map(|folder| Some(folder.join(path.file_name()?))).filter(|other| other != path);
    let copies: Vec<KeyFile> = others.filter_map(|other| KeyFile::read(disk, &other).ok()?).filter(|copy| !copy.is_damaged()).collect();
    let intact = primary.as_ref().filter(|file| !file.is_damaged());
    let Some(source) = intact.or_else(|| copies.iter().max_by_key(|copy| copy.modified)) else { return load(disk, path) };
    let keys = source.keys()?;
    for copy in copies.iter().filter(|copy| !copy.keys().is_ok_and(|other| other == keys)) {
        let (copy_path, source_path) = (copy.path.display(), source.path.display());
        ensure!(
            copy.modified <= source.modified,
            "the keys in {copy_path} differ from those in {source_path}, which is older. Put the keys you want in {source_path} and \
             save it (or touch it); the other copies follow that file"
        );
        tracing::warn!("the keys in {copy_path} differ from those in {source_path} and are no longer valid");
    }
    if intact.is_none() {
        if let Some(damaged) = &primary {
            disk.write_small(&path.with_extension("damaged"), &damaged.bytes, 0o600)?;
        }
        disk.write_small(path, &source.bytes, 0o600).with_context(|| format!("cannot write {}", path.display()))?;
        tracing::warn!("{} was missing or damaged and was restored from {}", path.display(), source.path.display());
    }
    Ok(keys)
}

/// Says so when others on this machine can read the keys.
pub fn warn_if_shared(path: &Path) {
    let mode = std::fs::metadata(path).map_or(0, |m| std::os::unix::fs::PermissionsExt::mode(&m.permissions()));
    if mode & 0o077 != 0 {
        tracing::warn!("{} can be read by others (mode {:o}); run: chmod 600 {}", path.display(), mode & 0o777, shell_word(path));
    }
}

pub fn load(disk: &dyn Disk, path: &Path) -> anyhow::Result<Credentials> {
    let file = KeyFile::read(disk, path)?.with_context(|| {
        format!("{} is missing; restore it, or write one in the AWS shared-credentials format with a profile [default]", path.display())
    })?;
    file.keys()
}

/// Decodes UTF-8, or UTF-16 with a byte-order mark as Windows tools write it. Comments may be in any encoding.
pub fn decode(bytes: &[u8]) -> String {
    let utf16 = |unit: fn([u8; 2]) -> u16| String::from_utf16_lossy(&bytes.as_chunks().0.iter().copied().map(unit).collect::<Vec<_>>());
    match bytes {
        [0xFF, 0xFE, ..] => utf16(u16::from_le_bytes),
        [0xFE, 0xFF, ..] => utf16(u16::from_be_bytes),
        _ => String::from_utf8_lossy(bytes).into_owned(),
    }
}

/// Reads the profile `default`. As in the aws cli, names are case-insensitive, `:` may replace `=`, and `#` or `;` starts a comment
/// line. Errors name the line but never quote it, because it may hold a secret.
pub fn parse(text: &str) -> anyhow::Result<Credentials> {
    let mut fields = [("aws_access_key_id", ACCESS_KEY_BYTES_MIN, None), ("aws_secret_access_key", SECRET_KEY_BYTES_MIN, None)];
    let mut in_default = None;
    for (number, line) in (1..).zip(text.lines().flat_map(|line| line.split('\r'))) {
        let line = line.trim_matches(|c: char| c.is_whitespace() || c == '\u{FEFF}');
        if line.is_empty() || line.starts_with(['#', ';']) {
            continue;
        }
        if let Some(header) = line.strip_prefix('[') {
            let (name, _) = header.split_once(']').with_context(|| format!("line {number}: the profile name has no closing bracket"))?;
            in_default = Some(name.trim().eq_ignore_ascii_case("default"));
            continue;
        }
        if !in_default.with_context(|| format!("line {number}: put a line [default] above the settings"))? {
            continue;
        }
        let (name, value) = line.split_once(['=', ':']).with_context(|| format!("line {number}: expected `name = value`"))?;
        let (name, value) = (name.trim().to_ascii_lowercase(), value.trim());
        let Some((field, bytes_min, slot)) = fields.iter_mut().find(|field| name.contains(field.0)) else { continue };
        ensure!(name == *field, "line {number}: expected `{field} = value`");
        check_key(value, *bytes_min).with_context(|| format!("line {number}: {field}"))?;
        ensure!(slot.replace(value).is_none_or(|first| first == value), "line {number}: {field} is set a second time; keep one");
    }
    let [access_key, secret_key] = fields.map(|(field, _, value)| value.map(String::from).with_context(|| format!("no {field}")));
    Ok(Credentials { access_key: access_key?, secret_key: secret_key? })
}

/// Reads a key as AWS's console offers it for download: a table with one key, or the two lines of `rootkey.csv`. `None` for other text.
pub fn parse_csv(text: &str) -> Option<anyhow::Result<Credentials>> {
    fn cells(line: &str) -> Vec<&str> {
        let mut is_quoted = false;
        let ends_cell = |c: char| {
            is_quoted ^= c == '"';
            !is_quoted && matches!(c, ',' | ';' | '\t')
        };
        line.split(ends_cell).map(|cell| cell.trim().trim_matches('"')).collect()
    }
    let lines = Vec::from_iter(text.trim_start_matches('\u{FEFF}').split(['\n', '\r']).map(str::trim).filter(|line| !line.is_empty()));
    let value_of = |name: &str| lines.iter().find_map(|line| line.strip_prefix(name));
    let pair = if let Some(pair) = value_of("AWSAccessKeyId=").zip(value_of("AWSSecretKey=")) {
        Ok(pair)
    } else {
        let head = cells(lines.first()?);
        let column = |name: &str| head.iter().position(|cell| cell.eq_ignore_ascii_case(name));
        let (id, secret) = column("Access key ID").zip(column("Secret access key"))?;
        match Vec::from_iter(lines[1..].iter().map(|line| cells(line))).as_slice() {
            [row] if row.len() == head.len() => Ok((row[id], row[secret])),
            _ => Err(anyhow::anyhow!("the table must have exactly one key, with a value in each column")),
        }
    };
    Some(pair.and_then(|(access_key, secret_key)| {
        check_key(access_key, ACCESS_KEY_BYTES_MIN).context("the access key")?;
        check_key(secret_key, SECRET_KEY_BYTES_MIN).context("the secret key")?;
        Ok(Credentials { access_key: access_key.into(), secret_key: secret_key.into() })
    }))
}

/// Another setting of the profile `default`, in a text that [`parse`] accepts.
pub fn setting(text: &str, wanted: &str) -> Option<String> {
    let mut in_default = false;
    text.split(['\n', '\r']).find_map(|line| {
        let line = line.trim_matches(|c: char| c.is_whitespace() || c == '\u{FEFF}');
        if let Some((profile, _)) = line.strip_prefix('[').and_then(|header| header.split_once(']')) {
            in_default = profile.trim().eq_ignore_ascii_case("default");
        }
        let (_, value) = line.split_once(['=', ':']).filter(|(name, _)| in_default && name.trim().eq_ignore_ascii_case(wanted))?;
        value.split_whitespace().next().map(|value| value.trim_matches(['"', '\'']).into())
    })
}

/// Refuses a value that clients would not read as its author meant it.
pub fn check_key(value: &str, bytes_min: usize) -> anyhow::Result<()> {
    const QUOTES: [char; 6] = ['"', '\'', '“', '”', '‘', '’'];
    if value.split_whitespace().skip(1).any(|word| word.starts_with(['#', ';'])) {
        bail!("move the comment to a line of its own; clients read it as part of the key");
    }
    ensure!(!(value.starts_with(QUOTES) && value.ends_with(QUOTES)), "remove the quotes; clients read them as part of the key");
    let is_unprintable = |c: char| c.is_control() || matches!(c, '\u{200B}'..='\u{200F}' | '\u{FEFF}' | char::REPLACEMENT_CHARACTER);
    ensure!(!value.contains(is_unprintable), "the key has an invisible or undecodable character");
    ensure!(value.len() >= bytes_min, "the key is too short (at least {bytes_min} characters)");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_keys_are_taken_from_a_folder_that_has_a_copy() {
        let disk = holdfast_objstore_base::sim::SimDisk::new(1);
        let (home, whole, empty) = (Path::new("/home"), Path::new("/whole"), Path::new("/empty"));
        [home, whole, empty].iter().for_each(|d| disk.create_dir_all(d).unwrap());
        let at = |d: &Path| d.join("credentials");
        assert!(find(&disk, &at(home), &[home, empty, whole]).is_err(), "nobody has them");
        store(&disk, &at(whole), &generate([7; 60])).unwrap();
        let found = find(&disk, &at(home), &[home, empty, whole]).unwrap();
        assert_eq!(found.secret_key, load(&disk, &at(home)).unwrap().secret_key);
        // What is there counts, whatever others have.
        store(&disk, &at(home), &generate([9; 60])).unwrap();
        assert_ne!(find(&disk, &at(home), &[whole]).unwrap().secret_key, found.secret_key);
    }

    #[test]
    fn the_default_profile_is_read_and_others_are_not() {
        let c =
            parse("[other]\naws_access_key_id=no\n[default]\n# x\naws_access_key_id = AKIA\naws_secret_access_key = abcdefgh=\n").unwrap();
        assert_eq!((c.access_key.as_str(), c.secret_key.as_str()), ("AKIA", "abcdefgh="));
        assert!(parse("[default]\naws_access_key_id = a\n").is_err());
    }
}
