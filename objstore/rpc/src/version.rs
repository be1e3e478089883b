//! The version number and the commit of a build. docs/operate/upgrade.md lists those of the releases.
//!
//! On the network, a build is named `NUMBER+COMMIT`.

use std::fmt;
use std::sync::OnceLock;

/// Only the binary's crate knows the commit. If this crate compiled it in, every commit would rebuild the workspace.
static COMMIT: OnceLock<&'static str> = OnceLock::new();

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Version<'a> {
    pub number: &'a str,
    /// `None` for a build from sources without a git history.
    pub commit: Option<&'a str>,
}

impl<'a> Version<'a> {
    /// Records the commit of this build. Call it before the first connection. An empty text means that the commit is unknown.
    pub fn set_commit(commit: &'static str) {
        COMMIT.get_or_init(|| commit);
    }

    pub fn current() -> Version<'static> {
        Version { number: env!("CARGO_PKG_VERSION"), commit: COMMIT.get().copied().filter(|commit| !commit.is_empty()) }
    }

    /// The version behind a [`Release::name`](crate::Release::name).
    pub fn parse(name: &'a str) -> Version<'a> {
        match name.split_once('+') {
            Some((number, commit)) => Version { number, commit: Some(commit) },
            None => Version { number: name, commit: None },
        }
    }

    pub(crate) fn name(&self) -> String {
        self.commit.map_or_else(|| self.number.into(), |commit| format!("{}+{commit}", self.number))
    }
}

impl fmt::Display for Version<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.commit {
            Some(commit) => write!(f, "{} ({commit})", self.number),
            None => f.write_str(self.number),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_gives_a_number_and_the_commit_if_it_is_known() {
        let shown = ["0.3.0+0123abcd-dirty", "0.3.0"].map(|name| Version::parse(name).to_string());
        assert_eq!(shown, ["0.3.0 (0123abcd-dirty)", "0.3.0"]);
        assert_eq!(Version::parse("0.3.0+0123abcd").name(), "0.3.0+0123abcd");
    }
}
