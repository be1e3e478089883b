//! The top-level modules of `fs/daemon` are layers. Each uses only those that `lib.rs` declares before it, so they have no cycle.

use crate::tree::{files, read};

const DAEMON: &str = "fs/daemon/src/";

/// Words and single punctuation marks, without line comments and the contents of string literals.
fn tokens(mut text: &str) -> Vec<&str> {
    let is_escaped = |before: &str| (before.len() - before.trim_end_matches('\\').len()) % 2 == 1;
    let mut out = Vec::new();
    while let Some(first) = text.chars().next() {
        let len = match first {
            '/' if text.starts_with("//") => text.find('\n'),
            '"' => text.match_indices('"').skip(1).map(|(at, _)| at + 1).find(|end| !is_escaped(&text[..end - 1])),
            '\'' if text.get(2..3) == Some("'") => Some(3),
            _ => text.find(|c: char| !c.is_alphanumeric() && c != '_').map(|n| n.max(first.len_utf8())),
        };
        let token;
        (token, text) = text.split_at(len.unwrap_or(text.len()));
        out.extend((!first.is_whitespace() && !token.starts_with("//")).then_some(token));
    }
    out
}

/// The names at the crate root that a file uses. The file's module is `depth` levels below the root.
fn root_names(text: &str, depth: usize) -> Vec<&str> {
    let tokens = tokens(text);
    // For each open brace, the depth of its module and that of the path which it continues.
    let mut braces = vec![(depth, None)];
    let (mut names, mut path) = (Vec::new(), None);
    for (at, token) in tokens.iter().copied().enumerate() {
        let (module, group) = *braces.last().expect("the braces are balanced");
        path = match token {
            ":" => path,
            "crate" => Some(0),
            "self" => path.or(Some(module)),
            "super" => path.unwrap_or(module).checked_sub(1),
            "," => group,
            "{" => {
                braces.push((module + usize::from(at >= 2 && tokens[at - 2] == "mod"), path));
                path
            }
            "}" => braces.pop().and(None),
            _ => {
                names.extend((path == Some(0) && ![")", ";"].contains(&token)).then_some(token));
                None
            }
        };
    }
    names
}

#[test]
fn daemon_modules_use_only_lower_layers() {
    let lib = read(format!("{DAEMON}lib.rs"));
    let lib = tokens(&lib);
    let layers: Vec<&str> = lib.windows(2).filter(|pair| pair[0] == "mod").map(|pair| pair[1]).collect();
    assert!(!lib.windows(2).any(|pair| layers.contains(&pair[0]) && pair[1] == ":"), "a use of a layer in lib.rs could hide a cycle");
    for path in files(DAEMON, ".rs").iter().filter(|path| !path.ends_with("lib.rs") && !path.ends_with("generated.rs")) {
        let name = path.to_string_lossy();
        let module: Vec<&str> = name[DAEMON.len()..name.len() - ".rs".len()].split('/').filter(|part| *part != "mod").collect();
        let own = layers.iter().position(|layer| *layer == module[0]).expect("lib.rs declares every module");
        for used in root_names(&read(path), module.len()) {
            assert!(!["*", "as"].contains(&used), "{name} imports the whole crate root, which hides what it uses");
            assert!(!layers[own + 1..].contains(&used), "{name} uses {used}, which is a higher layer");
        }
    }
}

#[test]
fn every_form_of_a_path_is_found() {
    for (text, depth, names) in [
        ("use crate::a::b; fn f() { crate::c::g(super::d::E) }", 1, "a c d"),
        ("use crate::{a::{self, x}, b, c::y}; use super::{super::d, z};", 2, "a b c d"),
        ("use super::x; use self::super::super::{a, b::y};", 2, "a b"),
        ("mod tests { use super::*; use super::super::a; } use super::b;", 1, "a b"),
        ("use crate::*; use crate as root;", 3, "* as"),
        ("pub(crate) fn f() { g('\"', '{', \"\\\"crate::x {\"); } // crate::y\npub(super) use crate::a;", 1, "a"),
    ] {
        assert_eq!(root_names(text, depth).join(" "), names, "{text}");
    }
}
