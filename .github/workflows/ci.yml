# docs/dev/RELEASING.md describes these jobs. They have not run on GitHub.
name: CI

on: push

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Install Rust
        run: |
          rustup toolchain install 1.95 --profile minimal --component clippy,rustfmt
          rustup default 1.95
      # Without root, the tests that use mounts or loop devices are skipped.
      - name: make test
        run: sudo env "PATH=$PATH" "RUSTUP_HOME=$HOME/.rustup" "CARGO_HOME=$HOME/.cargo" .ci/run

  dist:
    if: github.ref_type == 'tag'
    needs: test
    runs-on: ubuntu-24.04
    # The files need the glibc of their build or a newer one, and the runner's is newer than Debian 12's.
    container: rust:1.95-bookworm
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # The checkout belongs to another user. Git would refuse it, and the build would lack its commit.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make dist
      - name: Compare the tag with the version
        run: |
          version=$(target/release/holdfast --version | cut -d' ' -f2)
          [ "${GITHUB_REF_NAME#v}" = "$version" ] || { echo "the tag $GITHUB_REF_NAME is not version $version" >&2; exit 1; }
      - uses: actions/upload-artifact@v5
        with:
          name: dist
          path: target/dist
          if-no-files-found: error

  release:
    needs: dist
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: dist
      - run: sha256sum -c SHA256SUMS
      - name: Create a draft release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "CHANGELOG.md lists the changes." holdfast* SHA256SUMS
