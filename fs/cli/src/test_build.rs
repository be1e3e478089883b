//! Tells the user that this binary was built for the tests, as by `make demo`.

/// The notice goes to standard error, because scripts parse the line of `--version`. `packaging/refuse-test-build.sh` looks for it.
pub fn announce() {
    if cfg!(debug_assertions) {
        eprintln!("This is a test build, which is much slower than a release. `make build` compiles one for real use.");
    }
}
