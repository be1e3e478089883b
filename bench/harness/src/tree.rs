//! A synthetic source tree for `bench meta`, as a tar archive and a git repository. It is the same on every machine.

use crate::place::Scratch;
use crate::process::Stop;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

const ENTRIES_PER_DIRECTORY: u64 = 21;
const SUBDIRECTORIES: usize = 8;
/// Used in rotation. The median is 3 KB and the mean 9 KB.
const FILE_BYTES: [usize; 11] = [150, 400, 900, 1500, 2200, 3000, 4500, 7000, 11_000, 20_000, 48_000];
/// The first two settings keep the index valid for an unpacked copy. `git status` still calls lstat on every file.
const GIT_SETTINGS: [&str; 8] = [
    "core.checkStat=minimal",
    "core.trustctime=false",
    "core.compression=0",
    "core.bigFileThreshold=1",
    "gc.auto=0",
    "maintenance.auto=false",
    "user.name=bench",
    "user.email=bench@example.invalid",
];

pub struct Tree {
    /// Holds one top-level directory, `tree`.
    pub archive: PathBuf,
    /// The `.git` directory, after [`Tree::commit`].
    pub repository: PathBuf,
    /// The total size of the files.
    pub bytes: u64,
    /// Their paths in the archive, sorted by directory and name.
    pub files: Vec<PathBuf>,
    scratch: Scratch,
}

impl Tree {
    pub fn generate(entries: u64, stop: &Stop) -> anyhow::Result<Tree> {
        let scratch = Scratch::make(&std::env::temp_dir())?;
        let mut dirs = vec![scratch.dir("tree")?];
        let mut bytes = 0;
        let mut files = Vec::new();

        for entry in 1..entries {
            stop.check()?;
            let last = dirs.len() - 1;
            if entry.is_multiple_of(ENTRIES_PER_DIRECTORY) {
                dirs.push(dirs[last / SUBDIRECTORIES].join(format!("module{entry}")));
                std::fs::create_dir(&dirs[last + 1])?;
            } else {
                let line = format!("int value_{entry} = {entry};\n");
                let path = dirs[last].join(format!("source{entry}.c"));
                let mut file = File::create(&path)?;
                files.push(path.strip_prefix(&scratch.path)?.to_path_buf());
                file.write_all(line.repeat(FILE_BYTES[entry as usize % FILE_BYTES.len()] / line.len()).as_bytes())?;
                bytes += file.metadata()?.len();
                // git would read files that are as new as its index.
                file.set_modified(UNIX_EPOCH + Duration::from_secs(1_700_000_000))?;
            }
        }

        files.sort_by(|a, b| (a.parent(), a).cmp(&(b.parent(), b)));
        stop.run(tool("tar", &scratch.path).args(["--sort=name", "-cf", "tree.tar", "tree"]), Duration::MAX)?;
        Ok(Tree { archive: scratch.path.join("tree.tar"), repository: dirs[0].join(".git"), bytes, files, scratch })
    }

    pub fn commit(&self, stop: &Stop) -> anyhow::Result<()> {
        for arguments in ["init -q --template=", "add .", "commit -q --allow-empty -m tree", "repack -q -d --window=0"] {
            stop.run(git(&self.scratch.path.join("tree")).args(arguments.split(' ')), Duration::MAX)?;
        }
        Ok(())
    }
}

/// A command that the user's locale, configuration and variables such as GIT_DIR do not affect.
pub fn tool(program: &str, dir: &Path) -> Command {
    let mut command = Command::new(program);
    command.current_dir(dir).env_clear().env("TZ", "UTC0").envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command
}

pub fn git(dir: &Path) -> Command {
    let mut command = tool("git", dir);
    command.env("GIT_CONFIG_NOSYSTEM", "1").env("GIT_DIR", ".git").args(GIT_SETTINGS.iter().flat_map(|setting| ["-c", setting]));
    command
}
