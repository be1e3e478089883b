//! Who may depend on whom. A new arrow is a design change.

use crate::tree::read;

/// Crate folder, and the crates of ours it may name under `[dependencies]`.
const ARROWS: &[(&str, &[&str])] = &[
    ("objstore/base", &[]),
    ("objstore/proto", &["objstore-base"]),
    ("objstore/rpc", &["objstore-base", "objstore-proto"]),
    ("objstore/ec", &["objstore-base", "objstore-proto"]),
    ("objstore/osd", &["objstore-base", "objstore-proto"]),
    ("objstore/client", &["objstore-base", "objstore-proto", "objstore-ec", "objstore-rpc"]),
    ("objstore/external", &["objstore-base", "objstore-proto", "objstore-client"]),
    ("objstore/repair", &["objstore-base", "objstore-proto", "objstore-client"]),
    ("objstore/s3", &["objstore-base", "objstore-proto", "objstore-client", "meta-client"]),
    ("meta/core", &["objstore-base", "objstore-proto", "objstore-ec"]),
    ("meta/log", &["objstore-base", "objstore-osd", "objstore-proto", "objstore-rpc"]),
    ("meta/etcd", &["objstore-base", "objstore-proto", "meta-log"]),
    ("meta/client", &["objstore-base", "objstore-proto", "objstore-rpc", "meta-core"]),
    ("meta/server", &["objstore-base", "objstore-proto", "objstore-rpc", "meta-core", "meta-log", "meta-client"]),
    (
        "meta/manager",
        &["objstore-base", "objstore-proto", "objstore-ec", "objstore-client", "objstore-repair", "meta-core", "meta-log", "meta-server"],
    ),
    (
        "fs/node",
        &[
            "objstore-base",
            "objstore-proto",
            "objstore-rpc",
            "objstore-client",
            "objstore-repair",
            "meta-client",
            "meta-server",
            "meta-manager",
            "meta-log",
            "objstore-host",
        ],
    ),
    ("fs/vfs", &["objstore-base", "objstore-proto", "objstore-client", "meta-client"]),
    ("fs/fuse", &["objstore-base", "objstore-proto", "fs-vfs"]),
    (
        "objstore/host",
        &["objstore-base", "objstore-proto", "objstore-ec", "objstore-osd", "objstore-client", "objstore-repair", "meta-log"],
    ),
    ("fs/csi", &["objstore-base", "objstore-proto", "objstore-rpc", "fs-fuse", "fs-daemon"]),
    ("bench/harness", &["objstore-base", "fs-fuse"]),
    (
        "bench/sim",
        &[
            "objstore-base",
            "objstore-proto",
            "objstore-osd",
            "objstore-client",
            "objstore-repair",
            "objstore-s3",
            "meta-core",
            "meta-log",
            "meta-client",
            "meta-server",
            "fs-vfs",
            "fs-node",
            "objstore-rpc",
            "objstore-host",
        ],
    ),
    (
        "bench/fuzz",
        &[
            "objstore-client",
            "objstore-base",
            "objstore-proto",
            "objstore-rpc",
            "objstore-osd",
            "objstore-repair",
            "objstore-s3",
            "meta-core",
            "meta-log",
            "meta-server",
            "meta-etcd",
            "fs-fuse",
            "fs-node",
            "bench-harness",
            "fs-daemon",
            "fs-csi",
            "objstore-host",
            "objstore-external",
        ],
    ),
    ("bench/tidy", &[]),
    ("bench/features", &[]),
    ("bench/races", &["objstore-base"]),
];

/// What only some crates may name: runtimes, bindings, HTTP, the control protocol.
const ONLY: [(&str, &[&str]); 10] = [
    ("fuser", &["fs/fuse"]),
    ("hyper", &["objstore/s3", "objstore/external", "fs/daemon", "fs/csi"]),
    // The simulation calls the operations behind HTTP.
    ("s3s", &["objstore/s3", "bench/sim"]),
    ("tonic", &["fs/daemon", "fs/csi"]),
    ("clap", &["fs/cli"]),
    ("openraft", &["meta/log"]),
    ("redb", &["meta/server"]),
    ("io-uring", &["objstore/base"]),
    ("reed-solomon-simd", &["objstore/ec"]),
    ("anyhow", &["fs/cli", "fs/csi", "fs/daemon", "fs/node", "objstore/host", "bench/harness", "bench/sim"]),
];

/// Names under `[dependencies]` of a manifest (not the dev-dependencies).
fn dependencies(folder: &str) -> Vec<String> {
    let text = read(format!("{folder}/Cargo.toml"));
    let mut inside = false;
    let mut out = Vec::new();
    for line in text.lines().map(str::trim) {
        if line.starts_with('[') {
            inside = line == "[dependencies]";
        } else if inside && let Some((name, _)) = line.split_once(['.', ' ', '=']) {
            out.push(name.trim().to_string());
        }
    }
    out
}

#[test]
fn arrows_only_point_down() {
    for (folder, allowed) in ARROWS.iter().copied() {
        for d in dependencies(folder) {
            if let Some(ours) = d.strip_prefix("holdfast-") {
                assert!(allowed.contains(&ours), "{folder} depends on {d}: a new arrow needs a change of bench/tidy/src/arrows.rs");
            }
        }
    }
}

#[test]
fn the_product_does_not_enable_the_fakes() {
    let product = ARROWS.iter().map(|a| a.0).filter(|folder| !["bench/sim", "bench/fuzz"].contains(folder));
    for folder in product.chain(["fs/cli", "fs/daemon"]) {
        let manifest = read(format!("{folder}/Cargo.toml"));
        assert!(!manifest.split("\n[").any(|table| table.starts_with("dependencies]") && table.contains("\"testing\"")), "{folder}");
    }
}

#[test]
fn pure_crates_have_no_runtime() {
    for folder in ["objstore/ec", "meta/core"] {
        for d in dependencies(folder) {
            assert!(!["tokio", "futures", "io-uring", "libc"].contains(&d.as_str()), "{folder} is pure and names {d}");
        }
    }
}

#[test]
fn each_library_has_its_home() {
    let all = ARROWS.iter().map(|a| a.0).chain(["fs/cli", "fs/daemon"]);
    for folder in all {
        for d in dependencies(folder) {
            if let Some((_, homes)) = ONLY.iter().find(|o| o.0 == d) {
                assert!(homes.contains(&folder), "{folder} names {d}, whose home is {homes:?}");
            }
        }
    }
}
