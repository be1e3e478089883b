//! Refuses a new data directory whose name is an unexpanded shell pattern or a list.
//!
//! Configuration files, systemd and `sh` pass such text on as it is. Taken literally, it would make one OSD without redundancy.

use anyhow::bail;
use std::path::Path;

/// Checks a directory that is about to become part of a cluster. Directories that already are keep their names.
/// It also refuses a missing path below `/dev`.
pub fn refuse(dir: &Path) -> anyhow::Result<()> {
    for path in dir.ancestors() {
        let Some(name) = path.file_name().map(|name| name.to_string_lossy()) else { continue };
        // `mkdir -p` in the same script may have created these literally.
        let remedy = if has_braces(&name) || name.contains('*') {
            ""
        } else if is_suspicious(&name) && !path.exists() {
            ", or create this directory first if that is its name"
        } else {
            continue;
        };
        bail!(
            "{} looks like a pattern or a list ('{name}'), which Holdfast does not expand; write each directory in full, as a \
             separate argument or as dirs = [\"/disk1/hf\", \"/disk2/hf\"]{remedy}; nothing was changed",
            dir.display()
        );
    }
    crate::volatile::refuse_missing_device(dir)
}

/// `{1..6}`, `{1...6}` and `{a,b}`, but not `{name}`.
fn has_braces(name: &str) -> bool {
    name.split('{').skip(1).any(|rest| rest.contains("..") || rest.contains(','))
}

/// Other patterns, variables and separators. In `/a /b` and `/a:/b`, the separator ends a name.
fn is_suspicious(name: &str) -> bool {
    name.contains(['{', '[', '?', ',', ';', '|', '$', '…', '\n', '\t'])
        || name.starts_with('~')
        || name.ends_with([' ', ':'])
        || name.ends_with(" .")
        || name.contains("..")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_existing_directory_may_have_a_suspicious_name() {
        let work = tempfile::tempdir().unwrap();
        for (name, existing_is_accepted) in [
            ("disk{1..6}/hf", false),
            ("disk{1...6}", false),
            ("{a/x,b/x}", true),
            ("d{a,b}", false),
            ("disk*/hf", false),
            ("disk[1-6]", true),
            ("disk?", true),
            ("d1,d2", true),
            ("d1;d2", true),
            ("d1 /d2", true),
            ("d1 ./d2", true),
            ("d1:/d2", true),
            ("$DISK/hf", true),
            ("~/hf", true),
        ] {
            let dir = work.path().join(name);

            assert!(refuse(&dir).is_err(), "{name}");
            std::fs::create_dir_all(&dir).unwrap();
            assert_eq!(refuse(&dir).is_ok(), existing_is_accepted, "{name}");
        }

        for name in ["disk1/hf", "my data", "pci-0000:00:1f.2", "../hf", "données"] {
            refuse(&work.path().join(name)).unwrap();
        }
    }
}
