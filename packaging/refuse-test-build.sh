#!/bin/bash
# refuse-test-build.sh BINARY: fails for a test build, which is slow and contains the tests' fakes.
# The tests of the packages set HOLDFAST_TEST_PACKAGE_ANY_BUILD=1.
set -euo pipefail
version=$("$1" --version 2>&1)
if [[ $version == *"test build"* && ${HOLDFAST_TEST_PACKAGE_ANY_BUILD:-} != 1 ]]; then
  echo "$1 is a test build, and is not packaged. Run \`make build\`, and use target/release/holdfast" >&2
  exit 1
fi
