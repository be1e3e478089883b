//! The version number and the commit of a build. docs/operate/upgrade.md lists those of the releases.
//!
//! On the network, a build is named `NUMBER+COMMIT`. Older releases have other names, which [`Version::parse`] translates.

use std::fmt;
use std::sync::OnceLock;

/// Only the binary's crate knows the commit. If this crate compiled it in, every commit would rebuild the workspace.
static COMMIT: OnceLock<&'static str> = OnceLock::new();

/// What the releases before 0.3.0 are called in messages and JSON, with their numbers and commits.
const UNNUMBERED: [(&str, &str, &str); 3] =
    [("40e203f", "0.1.0", "40e203f"), ("1b00535", "0.2.0", "1b00535"), ("0.2.0-dev", "0.2.1", "2f2fba71")];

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
        match (UNNUMBERED.iter().find(|(known, ..)| *known == name), name.split_once('+')) {
            (Some(&(_, number, commit)), _) | (None, Some((number, commit))) => Version { number, commit: Some(commit) },
            (None, None) => Version { number: name, commit: None },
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
        let shown = ["1b00535", "0.2.0-dev", "0.3.0+0123abcd-dirty", "0.3.0"].map(|name| Version::parse(name).to_string());
        assert_eq!(shown, ["0.2.0 (1b00535)", "0.2.1 (2f2fba71)", "0.3.0 (0123abcd-dirty)", "0.3.0"]);
        assert_eq!(Version::parse("0.3.0+0123abcd").name(), "0.3.0+0123abcd");
    }
}
