# Two commands do all the set-up on a fresh machine: `make quickstart` and `make test`.
# A fresh machine has Rust 1.100, GCC 16, Python 3.15 and apt, and Node.js 26 for the tests; everything else is installed here.

CARGO ?= cargo
VENV := $(CURDIR)/.venv
HOLDFAST := $(CURDIR)/target/release/holdfast

.PHONY: help demo quickstart cluster-demo k8s-demo soak test fmt test-units test-e2e toolchain build tune package image dist book deps check fix clean

help:
	@echo "make demo         the quickest start: a test build with a mount, S3, two lost disks and the console (KEEP=1 keeps it running)"
	@echo "make quickstart   install what it needs, build, run a cluster, fio, S3 and a ceiling report (KEEP=1 keeps it running)"
	@echo "make cluster-demo three nodes and two mounts; kills the leader under fio and verifies the data (KEEP=1 keeps it running)"
	@echo "make k8s-demo     a private Kubernetes cluster with the Helm chart and a shared volume (KEEP=1 keeps it running)"
	@echo "make test         lints, every feature and each kind of fault once"
	@echo "make test-SUITE   long tests: faults, simulation, compatibility, clients, kubernetes, kernel and more (scripts/run_tests.py --help)"
	@echo "make test-full    every suite; ARGS=--resume continues an interrupted run"
	@echo "make dist         the files of a release with their checksums, in target/dist"
	@echo "make book         the manual and the developers' book, each with a sidebar and search, in target/book"
	@echo "make check        formatting and lints, looks only;  make fix edits"

deps:
	@scripts/deps.sh "$(VENV)"

build:
	@scripts/deps.sh "$(VENV)" build
	HOLDFAST_COMMIT=$$(git describe --always --abbrev=8 --dirty --exclude='*' 2>/dev/null) $(CARGO) build --release --locked -p holdfast -p faultdisk

# For profiling after each edit. It shares the dependencies of `make build`. The first run compiles the whole workspace.
tune:
	RUSTC_WORKSPACE_WRAPPER="$(CURDIR)/scripts/rustc-incremental.sh" $(CARGO) build --release --locked -p holdfast -p faultdisk

package: build ; @packaging/build.sh "$(HOLDFAST)" target/package

image: build
	@scripts/deps.sh "$(VENV)" image
	@packaging/image.py "$(HOLDFAST)" target/package

dist: build
	@scripts/deps.sh "$(VENV)" dist
	@rm -rf target/dist
	@packaging/dist.sh "$(HOLDFAST)" target/dist

book:
	@scripts/deps.sh "$(VENV)" book
	PATH="$(VENV)/mdbook/bin:$$PATH" scripts/books.sh target/book

demo: deps toolchain
	@CARGO="$(CARGO)" scripts/test-build.py
	@HOLDFAST="$(CURDIR)/target/ci/holdfast" VENV="$(VENV)" scripts/demo.sh

quickstart: deps build
	@HOLDFAST="$(HOLDFAST)" VENV="$(VENV)" scripts/quickstart.sh

cluster-demo: deps build
	@HOLDFAST="$(HOLDFAST)" "$(VENV)/bin/python" scripts/cluster-demo.py $(if $(filter 1,$(KEEP)),--keep)

k8s-demo: build
	@scripts/deps.sh "$(VENV)" kubernetes
	@HOLDFAST="$(HOLDFAST)" scripts/k8s-demo.py $(if $(filter 1,$(KEEP)),--keep)

# docs/dev/TESTING.md describes the suites. ARGS has options for the runner. BINS=target/release tests the binaries of `make build`.
RUN_TESTS = CARGO="$(CARGO)" VENV="$(VENV)" $(if $(BINS),HOLDFAST="$(abspath $(BINS))/holdfast" FAULTDISK="$(abspath $(BINS))/faultdisk") scripts/run_tests.py $(ARGS)

toolchain:
	@scripts/deps.sh "$(VENV)" toolchain

test: toolchain
	@$(RUN_TESTS)

# One kind of test. FULL=1 adds those of the long suites.
test-units test-e2e: test-%: toolchain
	@$(RUN_TESTS) --only $* $(if $(FULL),full)

# A long suite or a family of them, such as test-faults. test-full runs every suite.
test-%: toolchain
	@$(RUN_TESTS) $*

fmt:
	$(CARGO) fmt --all --check

soak: deps build
	@HOLDFAST="$(HOLDFAST)" "$(VENV)/bin/python" tests/soak/soak.py

check: toolchain
	@$(RUN_TESTS) --only lint

fix: toolchain
	$(CARGO) clippy --workspace --all-targets --fix --allow-dirty
	$(CARGO) fmt
	@scripts/deps.sh "$(VENV)" test
	"$(VENV)/javascript-lint/node_modules/.bin/biome" check --write fs/daemon/src/admin

clean:
	$(CARGO) clean
	rm -rf "$(VENV)"
