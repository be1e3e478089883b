//! A [`Rescue`] as a tar archive. `docs/design/returning-files.md` describes the format.
//!
//! A mount reads the manifest and the bytes. The other headers are for a person who unpacks the archive.

use super::rescue::{Data, Item, Rescue, Segment};
use bytes::{Buf, Bytes};
use holdfast_objstore_base::checksum::{crc32c, crc32c_parts};
use holdfast_objstore_proto::meta::{CHUNK_BYTES, Kind};
use std::collections::VecDeque;
use std::ffi::OsStr;
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use tar::{Archive, Builder, EntryType, Header};

const MANIFEST: &str = "holdfast-manifest-1";
/// A file with more holes than this is stored in parts.
const HOLE_BYTES_MAX: u64 = 1 << 20;

struct Pieces(VecDeque<Bytes>);

impl Read for Pieces {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        while self.0.pop_front_if(|piece| piece.is_empty()).is_some() {}
        let Some(piece) = self.0.front_mut() else { return Ok(0) };

        let len = piece.len().min(buf.len());
        piece.copy_to_slice(&mut buf[..len]);
        Ok(len)
    }
}

fn damaged(why: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the archive is damaged: {why}"))
}

fn checksum(segment: &Segment) -> u32 {
    crc32c_parts(&Vec::from_iter(segment.parts.iter().map(|part| &part[..])))
}

fn path_below(top: &str, path: &[u8]) -> PathBuf {
    Path::new(top).join(OsStr::from_bytes(path))
}

impl Data {
    /// Whether one entry below `files` has the whole file.
    fn is_one_entry(&self) -> bool {
        !self.is_partial && self.absent_bytes() <= HOLE_BYTES_MAX
    }

    fn with_holes(&self) -> Pieces {
        let (mut pieces, mut end) = (VecDeque::new(), 0);
        for segment in &self.segments {
            pieces.push_back(vec![0; (segment.offset - end) as usize].into());
            pieces.extend(segment.parts.iter().cloned());
            end = segment.end();
        }

        pieces.push_back(vec![0; (self.size - end) as usize].into());
        Pieces(pieces)
    }

    fn is_valid(&self) -> bool {
        let is_within_chunk = |segment: &Segment| segment.len > 0 && segment.offset % CHUNK_BYTES + u64::from(segment.len) <= CHUNK_BYTES;
        self.segments.iter().all(|segment| is_within_chunk(segment) && segment.end() <= self.size)
            && self.segments.is_sorted_by(|earlier, later| earlier.end() <= later.offset)
    }
}

impl Item {
    fn header(&self, kind: EntryType, size: u64) -> Header {
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_size(size);
        header.set_mode(self.attrs.mode.unwrap_or(0o600));
        header.set_uid(self.attrs.uid.unwrap_or(0).into());
        header.set_gid(self.attrs.gid.unwrap_or(0).into());
        header.set_mtime(self.attrs.mtime.unwrap_or(0).max(0) as u64 / 1_000_000_000);
        header
    }

    fn append_xattrs(&self, tar: &mut Builder<impl Write>) -> io::Result<()> {
        let last = std::collections::BTreeMap::from_iter(self.xattrs.iter().map(|(name, value)| (name, value)));
        let key = |name: &Bytes| Some(format!("SCHILY.xattr.{}", str::from_utf8(name).ok()?));
        let records = Vec::from_iter(last.into_iter().filter_map(|(name, value)| Some((key(name)?, value.as_deref()?))));

        tar.append_pax_extensions(records.iter().map(|(key, value)| (key.as_str(), *value)))
    }

    fn append(&self, tar: &mut Builder<impl Write>) -> io::Result<()> {
        if let Some(data) = self.data.as_ref().filter(|data| !data.is_one_entry()) {
            return data.segments.iter().try_for_each(|segment| {
                let path = path_below("parts", &self.links[0].path).join(segment.offset.to_string());
                tar.append_data(&mut self.header(EntryType::Regular, segment.len.into()), path, Pieces(segment.parts.clone().into()))
            });
        }

        let kind = match self.kind {
            Kind::File if self.data.is_some() => EntryType::Regular,
            Kind::Dir => EntryType::Directory,
            Kind::Symlink if self.creation.is_some() => EntryType::Symlink,
            Kind::Fifo => EntryType::Fifo,
            Kind::CharDev if self.creation.is_some() => EntryType::Char,
            Kind::BlockDev if self.creation.is_some() => EntryType::Block,
            _ => return Ok(()),
        };
        let (path, mut header) =
            (path_below("files", &self.links[0].path), self.header(kind, self.data.as_ref().map_or(0, |data| data.size)));
        let rdev = self.creation.as_ref().map_or(0, |creation| creation.rdev);
        header.set_device_major((rdev >> 8) & 0xfff)?;
        header.set_device_minor((rdev & 0xff) | ((rdev >> 12) & 0xfff00))?;

        self.append_xattrs(tar)?;
        match (&self.data, &self.creation) {
            (Some(data), _) => tar.append_data(&mut header, &path, data.with_holes())?,
            (None, Some(link)) if self.kind == Kind::Symlink => tar.append_link(&mut header, &path, OsStr::from_bytes(&link.target))?,
            (None, _) => tar.append_data(&mut header, &path, io::empty())?,
        }

        let mut others = self.links[1..].iter().filter(|_| self.kind != Kind::Dir);
        others.try_for_each(|link| tar.append_link(&mut self.header(EntryType::Link, 0), path_below("files", &link.path), &path))
    }
}

impl Rescue {
    fn segments(&self) -> impl Iterator<Item = &Segment> {
        self.items.iter().filter_map(|item| item.data.as_ref()).flat_map(|data| &data.segments)
    }

    pub fn write_archive(&self, out: impl Write) -> io::Result<()> {
        let mut manifest = postcard::to_vec(&(self, Vec::from_iter(self.segments().map(checksum)))).map_err(io::Error::other)?;
        manifest.extend(crc32c(&manifest).to_le_bytes());
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::Regular);
        header.set_size(manifest.len() as u64);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(self.ended_at);

        let mut tar = Builder::new(out);
        tar.append_data(&mut header, MANIFEST, &manifest[..])?;
        self.items.iter().try_for_each(|item| item.append(&mut tar))?;
        tar.into_inner()?.flush()
    }

    pub fn read_archive(input: impl Read) -> io::Result<Self> {
        let mut archive = Archive::new(input);
        let mut files = regular_files(&mut archive)?;
        let (mut rescue, checksums) = parse_manifest(&next(&mut files)?)?;

        for data in rescue.items.iter_mut().filter_map(|item| item.data.as_mut()) {
            let whole = data.is_one_entry().then(|| next(&mut files)).transpose()?;
            for segment in &mut data.segments {
                let bytes = match &whole {
                    Some(whole) if whole.len() as u64 == data.size => whole.slice(segment.offset as usize..segment.end() as usize),
                    Some(_) => Bytes::new(),
                    None => next(&mut files)?,
                };
                if bytes.len() != segment.len as usize {
                    return Err(damaged("a file has the wrong length"));
                }
                segment.parts = vec![bytes];
            }
        }

        if rescue.segments().map(checksum).eq(checksums) { Ok(rescue) } else { Err(damaged("a file has the wrong checksum")) }
    }

    /// [`Self::paths`] of an archive. It reads only the manifest.
    pub fn read_paths(input: impl Read) -> io::Result<Vec<String>> {
        let mut archive = Archive::new(input);
        let manifest = next(&mut regular_files(&mut archive)?)?;
        Ok(parse_manifest(&manifest)?.0.paths())
    }

    /// An archive with one file, to begin fuzzing from.
    pub fn sample() -> Self {
        use super::rescue::{Creation, Link};
        use holdfast_objstore_proto::{InodeId, SessionId};

        let link = Link { dir: InodeId(1), name: "file".into(), path: b"dir/file".into(), is_committed: false };
        let item = Item {
            ino: InodeId(2),
            kind: Kind::File,
            creation: Some(Creation { rdev: 0, target: Bytes::new() }),
            attrs: Default::default(),
            xattrs: vec![("user.colour".into(), Some("red".into()))],
            links: vec![link],
            data: Some(Data::new(20, false, [(4, "contents".into())])),
            needs: [InodeId(1)].into(),
            obstacle: None,
        };
        Self { session: SessionId(2), incarnation: Some(1), ended_at: 1, versions: [(InodeId(1), 1)].into(), items: vec![item] }
    }
}

/// The contents of each regular entry. A mount needs no extended header, so it parses none.
fn regular_files<R: Read>(archive: &mut Archive<R>) -> io::Result<impl Iterator<Item = io::Result<Bytes>>> {
    let entries = archive.entries()?.raw(true);
    Ok(entries.filter(|entry| entry.as_ref().map_or(true, |entry| entry.header().entry_type().is_file())).map(|entry| {
        let mut bytes = Vec::new();
        entry?.read_to_end(&mut bytes)?;
        Ok(bytes.into())
    }))
}

fn next(files: &mut impl Iterator<Item = io::Result<Bytes>>) -> io::Result<Bytes> {
    files.next().unwrap_or_else(|| Err(damaged("it ends too early")))
}

/// Also returns the checksums of all segments.
fn parse_manifest(manifest: &[u8]) -> io::Result<(Rescue, Vec<u32>)> {
    let checked = manifest.split_last_chunk::<4>().filter(|(body, stored)| crc32c(body) == u32::from_le_bytes(**stored));
    let (body, _) = checked.ok_or_else(|| damaged("its manifest has the wrong checksum"))?;
    let (rescue, checksums): (Rescue, Vec<u32>) = postcard::from_bytes(body).map_err(damaged)?;

    let is_valid = |item: &Item| !item.links.is_empty() && item.data.as_ref().is_none_or(Data::is_valid);
    if rescue.items.iter().all(is_valid) { Ok((rescue, checksums)) } else { Err(damaged("its manifest contradicts itself")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(rescue: &Rescue) -> Vec<u8> {
        let mut archive = Vec::new();
        rescue.write_archive(&mut archive).unwrap();
        archive
    }

    fn entries(rescue: &Rescue) -> Vec<String> {
        let archive = encoded(rescue);
        Archive::new(&archive[..]).entries().unwrap().map(|entry| entry.unwrap().path().unwrap().display().to_string()).collect()
    }

    #[test]
    fn only_a_whole_file_is_below_files() {
        let mut rescue = Rescue::sample();
        assert_eq!(entries(&rescue), [MANIFEST, "files/dir/file"]);

        for data in [Data::new(20, true, [(4, "contents".into())]), Data::new(1 << 40, false, [(4, "contents".into())])] {
            rescue.items[0].data = Some(data);
            assert_eq!(entries(&rescue), [MANIFEST, "parts/dir/file/4"]);
            assert_eq!(Rescue::read_archive(&encoded(&rescue)[..]).unwrap(), rescue);
        }
    }

    #[test]
    fn damage_never_changes_what_is_read() {
        let (rescue, archive) = (Rescue::sample(), encoded(&Rescue::sample()));
        let contents = archive.windows(8).position(|window| window == b"contents").unwrap();
        assert_eq!(Rescue::read_archive(&archive[..]).unwrap(), rescue);
        assert!(Rescue::read_archive(&archive[..contents + 7]).is_err());

        for at in 0..archive.len() {
            let mut damaged = archive.clone();
            damaged[at] ^= 1;
            assert!(Rescue::read_archive(&damaged[..]).ok().is_none_or(|read| read == rescue), "byte {at}");
        }
    }
}
