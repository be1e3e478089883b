//! The top-level modules of `fs/daemon` and of `fs/vfs` are layers. Each uses only those that `lib.rs` declares before it, so they have no cycle.

use crate::tree::{files, read};

const DAEMON: &str = "fs/daemon/src/";
const MOUNT: &str = "fs/vfs/src/";
/// These modules hold each part's settings, and its state of one inode or handle. They may name that state, but no part.
const MOUNT_STATE: [&str; 3] = ["handle", "inode", "types"];
const MOUNT_PARTS: [&str; 12] =
    ["Tables", "Garbage", "Losses", "Kernel", "Returns", "Delegations", "Reader", "Writer", "Commits", "Recalls", "Names", "Vfs"];

/// Words and single punctuation marks, without line comments and the contents of string literals.
pub fn tokens(mut text: &str) -> Vec<&str> {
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

/// The modules that `lib.rs` declares, from the lowest up.
fn layers(lib: &str) -> Vec<&str> {
    tokens(lib).windows(2).filter(|pair| pair[0] == "mod").map(|pair| pair[1]).collect()
}

/// The module path and the text of each file below the crate's root.
fn modules(root: &str) -> Vec<(Vec<String>, String)> {
    let paths = files(root, ".rs").into_iter().filter(|path| !path.ends_with("lib.rs") && !path.ends_with("generated.rs"));
    let module =
        |name: &str| name[root.len()..name.len() - ".rs".len()].split('/').filter(|part| *part != "mod").map(String::from).collect();
    paths.map(|path| (module(&path.to_string_lossy()), read(&path))).collect()
}

/// The first name at the crate's root that `text` uses although it is no layer up to its own. A re-export could hide a cycle.
fn forbidden_name<'a>(layers: &[&str], module: &[String], text: &'a str) -> Option<&'a str> {
    let own = layers.iter().position(|layer| *layer == module[0]).expect("lib.rs declares every module");
    root_names(text, module.len()).into_iter().find(|used| !layers[..=own].contains(used))
}

#[test]
fn daemon_modules_use_only_lower_layers() {
    let lib = read(format!("{DAEMON}lib.rs"));
    let layers = layers(&lib);
    assert!(
        !tokens(&lib).windows(2).any(|pair| layers.contains(&pair[0]) && pair[1] == ":"),
        "a use of a layer in lib.rs could hide a cycle"
    );
    for (module, text) in modules(DAEMON) {
        let own = layers.iter().position(|layer| *layer == module[0]).expect("lib.rs declares every module");
        for used in root_names(&text, module.len()) {
            assert!(!["*", "as"].contains(&used), "{module:?} imports the whole crate root, which hides what it uses");
            assert!(!layers[own + 1..].contains(&used), "{module:?} uses {used}, which is a higher layer");
        }
    }
}

#[test]
fn the_parts_of_the_mount_use_only_lower_parts() {
    let lib = read(format!("{MOUNT}lib.rs"));
    let layers = layers(&lib);
    for (module, text) in modules(MOUNT) {
        if MOUNT_STATE.contains(&module[0].as_str()) {
            let part = tokens(&text).into_iter().find(|token| MOUNT_PARTS.contains(token));
            assert_eq!(part, None, "{module:?} names a part");
        } else {
            assert_eq!(forbidden_name(&layers, &module, &text), None, "{module:?} uses a higher part, or a re-export");
        }
    }
}

#[test]
fn an_import_against_the_order_is_found() {
    let (layers, module) = (["tables", "kernel", "vfs"], ["kernel".to_string(), "names".to_string()]);
    assert_eq!(forbidden_name(&layers, &module, "use crate::tables::Tables; use super::Kernel;"), None);
    assert_eq!(forbidden_name(&layers, &module, "use crate::vfs::Vfs;"), Some("vfs"));
    assert_eq!(forbidden_name(&layers, &module, "fn f(mount: &crate::Vfs) {}"), Some("Vfs"));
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
