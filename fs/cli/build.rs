//! Finds the commit that `holdfast --version` prints. The variable `HOLDFAST_COMMIT` overrides it.

use std::path::Path;
use std::process::Command;

/// The number and the commit must fit into the 64 characters of a release's name on the network.
const COMMIT_CHARS_MAX: usize = 46;

fn main() {
    println!("cargo::rerun-if-env-changed=HOLDFAST_COMMIT");
    let commit = std::env::var("HOLDFAST_COMMIT").ok().filter(|given| !given.is_empty()).or_else(checked_out).unwrap_or_default();
    assert!(
        commit.len() <= COMMIT_CHARS_MAX && commit.bytes().all(|byte| byte.is_ascii_graphic()),
        "HOLDFAST_COMMIT must have at most {COMMIT_CHARS_MAX} printable ASCII characters, without spaces"
    );
    let suffix = if commit.is_empty() { String::new() } else { format!(" ({commit})") };
    println!("cargo::rustc-env=BUILD_COMMIT={commit}");
    println!("cargo::rustc-env=BUILD_VERSION={}{suffix}", env!("CARGO_PKG_VERSION"));
    link_test_builds_at_a_fixed_address();
}

/// An unoptimised binary has over 400,000 relocations. Applying them would be most of the cost of a short command, and the end-to-end
/// tests run thousands of those. Release builds stay position-independent.
fn link_test_builds_at_a_fixed_address() {
    let variable = |name| std::env::var(name).unwrap_or_default();
    if variable("OPT_LEVEL") == "0" && !variable("CARGO_CFG_TARGET_FEATURE").contains("crt-static") {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}

fn checked_out() -> Option<String> {
    // Sources that were unpacked inside another repository must not take its commit.
    git(&["rev-parse", "--show-prefix"]).filter(|prefix| prefix == "fs/cli/")?;
    for file in ["HEAD", "logs/HEAD", &git(&["rev-parse", "--symbolic-full-name", "HEAD"])?] {
        // Cargo would treat a missing file as changed on every build.
        if let Some(path) = git(&["rev-parse", "--git-path", file]).filter(|path| Path::new(path).exists()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short=8", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().into())
}
