//! The user of the unit `holdfast-node`, and the directories that it gets.

use anyhow::{Context, ensure};
use holdfast_fs_daemon::storage::ownership::{create_directory, give_node, path_of};
use holdfast_objstore_base::text::shell_word;
use holdfast_objstore_host::layout;
use nix::unistd::{Gid, Group, Uid, User, getgrouplist, setgid, setgroups, setuid};
use std::fs::Permissions;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

#[derive(Clone)]
pub struct Account {
    pub uid: Uid,
    pub gid: Gid,
    pub groups: Vec<Gid>,
}

impl Account {
    pub fn of_service(has_devices: bool) -> anyhow::Result<Account> {
        let missing = "there is no user holdfast; install the package, or run `systemd-sysusers holdfast.conf`; nothing was changed";
        let user = User::from_name("holdfast")?.context(missing)?;
        let mut groups = getgrouplist(c"holdfast", user.gid)?;
        if has_devices {
            groups.push(Group::from_name("disk")?.context("block devices need the group disk; nothing was changed")?.gid);
        }
        Ok(Account { uid: user.uid, gid: user.gid, groups })
    }

    pub fn run_as(&self, command: &mut Command) {
        let account = self.clone();
        let change_user = move || -> std::io::Result<()> {
            setgroups(&account.groups)?;
            setgid(account.gid)?;
            Ok(setuid(account.uid)?)
        };
        // SAFETY: the closure only makes system calls, and allocates nothing.
        unsafe { command.pre_exec(change_user) };
    }

    pub fn check_readable(&self, file: &Path) -> anyhow::Result<()> {
        let mut reader = Command::new("cat");
        self.run_as(reader.arg(file).stdout(Stdio::null()).stderr(Stdio::null()));
        let (word, file) = (shell_word(file), file.display());
        ensure!(reader.status()?.success(), "the user holdfast cannot read {file}; run `chown holdfast {word}`; nothing was changed");
        Ok(())
    }

    /// Takes a directory that is missing or empty, or that holds a node. Any other one may be shared, and keeps its owner.
    /// The path must have no links.
    pub fn take_directory(&self, dir: &Path) -> anyhow::Result<()> {
        self.take(dir).with_context(|| format!("cannot give {} to the user holdfast", dir.display()))
    }

    /// Takes only a missing directory. The user has named a file in it, and not the directory itself.
    pub fn take_new_directory(&self, dir: &Path) -> anyhow::Result<()> {
        let Ok(found) = dir.metadata() else { return self.take_directory(dir) };
        if found.uid() != self.uid.as_raw() {
            eprintln!("warning: {} keeps its owner; the user holdfast must be able to write there", dir.display());
        }
        Ok(())
    }

    fn take(&self, path: &Path) -> anyhow::Result<()> {
        let opened = create_directory(path)?;
        let dir = &path_of(&opened);

        if dir.join(layout::FILE).exists() {
            // The disk may come from a system with other ids.
            give_node(&opened, path, self.uid, self.gid)?;
        } else if std::fs::read_dir(dir)?.all(|entry| entry.is_ok_and(|entry| entry.file_name() == "lost+found")) {
            chown(dir, Some(self.uid.as_raw()), Some(self.gid.as_raw()))?;
            std::fs::set_permissions(dir, Permissions::from_mode(0o700))?;
        } else if dir.metadata()?.uid() != self.uid.as_raw() {
            eprintln!("warning: {} is not empty, so it keeps its owner; the user holdfast must be able to write there", path.display());
        }
        Ok(())
    }
}
