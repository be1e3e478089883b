//! Every test is compiled, and a build of one crate's tests shares the workspace's build.

use crate::tree::{files, read, root};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

const FOLDERS: [&str; 4] = ["objstore", "meta", "fs", "bench"];

/// Each package of a test build, with its features.
fn features(selection: &[&str]) -> BTreeSet<String> {
    // With a target, cargo keeps the dependencies of build scripts apart from the others.
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--frozen", "--target=host-tuple", "--color=never", "--prefix=none", "--format={p} {f}"])
        .args(selection)
        .current_dir(root())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().lines().map(|line| line.trim_end_matches(" (*)").to_string()).collect()
}

#[test]
fn the_features_package_enables_the_features_of_the_workspace() {
    let workspace = features(&["--workspace"]);
    // Nothing depends on the last two packages, so they are named too.
    let partial = features(&["-pholdfast", "-pfaultdisk", "-pholdfast-bench-features", "-pholdfast-bench-tidy", "-pholdfast-bench-races"]);
    let missing: Vec<_> = workspace.difference(&partial).collect();
    assert!(missing.is_empty(), "add dev-dependencies to bench/features/Cargo.toml that enable {missing:#?}");
    assert_ne!(
        features(&["-pholdfast", "-pfaultdisk", "-pholdfast-bench-tidy", "-pholdfast-bench-races"]),
        workspace,
        "bench/features is not needed"
    );
}

/// The files from which cargo builds the test executables of a package.
fn test_roots(package: &Path, manifest: &str) -> Vec<PathBuf> {
    let is_tested = |table: &str| !manifest.split("\n[").any(|text| text.starts_with(table) && text.contains("\ntest = false"));
    let roots = [("lib]", "src/lib.rs"), ("[bin]]", "src/main.rs"), ("[test]]", "tests/it/main.rs")];
    roots.into_iter().filter(|(table, _)| is_tested(table)).map(|(_, file)| package.join(file)).collect()
}

/// The files that `mod` declarations reach from `pending`.
fn modules(mut pending: Vec<PathBuf>) -> BTreeSet<PathBuf> {
    let mut reached = BTreeSet::new();
    while let Some(file) = pending.pop() {
        if !root().join(&file).exists() {
            continue;
        }
        let owns_directory = ["lib.rs", "main.rs", "mod.rs"].iter().any(|name| file.ends_with(name));
        let directory = if owns_directory { file.with_file_name("") } else { file.with_extension("") };
        for line in read(&file).lines().filter(|line| line.starts_with("mod ") || line.starts_with("pub")) {
            if let Some((_, name)) = line.strip_suffix(';').and_then(|line| line.split_once("mod ")) {
                pending.extend([directory.join(format!("{name}.rs")), directory.join(name).join("mod.rs")]);
            }
        }
        reached.insert(file);
    }
    reached
}

fn uncompiled_tests(package: &Path, manifest: &str) -> Vec<PathBuf> {
    let compiled = modules(test_roots(package, manifest));
    let has_tests = |file: &PathBuf| read(file).lines().map(str::trim).any(|line| line == "#[test]" || line.starts_with("#[tokio::test"));
    files(package.to_str().unwrap(), ".rs").into_iter().filter(|file| !compiled.contains(file)).filter(has_tests).collect()
}

#[test]
fn every_test_is_compiled() {
    for manifest in FOLDERS.iter().flat_map(|folder| files(folder, "/Cargo.toml")) {
        let package = manifest.parent().unwrap();
        assert!(read("Cargo.toml").contains(&format!("{package:?},")), "{package:?} is not a member of the workspace");
        let library = package.join("src/lib.rs");
        assert!(test_roots(package, &read(&manifest)).contains(&library), "clippy never sees {library:?}, which has `test = false`");
        let found = uncompiled_tests(package, &read(&manifest));
        assert!(found.is_empty(), "the tests in {found:?} never run: a `mod` line is missing, or the target has `test = false`");
    }
}

#[test]
fn tests_of_a_library_that_disables_them_are_found() {
    assert!(uncompiled_tests(Path::new("bench/tidy"), "\n[lib]\ntest = false").contains(&PathBuf::from(file!())));
}
