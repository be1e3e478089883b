# docs/dev/RELEASING.md describes these jobs. They have not run on GitHub.
name: CI

on: [push, pull_request]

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
          rustup toolchain install 1.100 --profile minimal --component clippy,rustfmt
          rustup default 1.100
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      # The tests compile C23, which the runner's default GCC lacks.
      - run: sudo ln -s /usr/bin/gcc-14 /usr/local/bin/gcc
      # Without root, the tests that use mounts or loop devices are skipped.
      - name: make test
        run: sudo env "PATH=$PATH" "RUSTUP_HOME=$HOME/.rustup" "CARGO_HOME=$HOME/.cargo" .ci/run

  dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          rust-version: "1.100"
          command: check advisories licenses
          arguments: --locked --workspace

  dist:
    strategy:
      fail-fast: false
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    # The files need the glibc of their build or a newer one, and the runner's is newer than Debian 12's.
    container: rust:1.100-bookworm
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # The checkout belongs to another user. Git would refuse it, and the build would lack its commit.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make dist
      - name: Compare the tag with the version
        if: github.ref_type == 'tag'
        run: |
          version=$(target/release/holdfast --version | cut -d' ' -f2)
          [ "${GITHUB_REF_NAME#v}" = "$version" ] || { echo "the tag $GITHUB_REF_NAME is not version $version" >&2; exit 1; }
      - uses: actions/upload-artifact@v5
        if: github.ref_type == 'tag'
        with:
          name: dist-${{ matrix.arch }}
          path: target/dist
          if-no-files-found: error

  release:
    if: github.ref_type == 'tag'
    needs: [test, dependencies, dist]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          pattern: dist-*
          path: built
      # Both architectures have the same chart.
      - name: Check and merge the files
        run: |
          mkdir dist
          for files in built/*; do (cd "$files" && sha256sum -c SHA256SUMS && cp holdfast* ../../dist); done
          cd dist && sha256sum holdfast* > SHA256SUMS
      - name: Create a draft release
        run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "CHANGELOG.md lists the changes." dist/*
      - name: Push the image and the chart
        run: |
          buildah login --username "$GITHUB_ACTOR" --password-stdin ghcr.io <<< "$GH_TOKEN"
          helm registry login --username "$GITHUB_ACTOR" --password-stdin ghcr.io <<< "$GH_TOKEN"
          packaging/publish.sh dist "ghcr.io/$GITHUB_REPOSITORY"
