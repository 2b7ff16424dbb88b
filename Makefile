# Everything a newcomer needs: `make run`, `make test`. Both install what is missing.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
DATA ?= breccia-data
SECONDS ?= 1800
NODES ?= 3
PREFIX ?= /usr/local
# What `make run` and `make cluster` start: `quick` for a first look, `release` for full speed.
PROFILE ?= quick
ENV := . tools/env.sh;
# Both use all processors, and make's job server lets no more run than there are.
SIDE_BY_SIDE := $(MAKE) --no-print-directory -j$(shell nproc)

.PHONY: help setup build run cluster install package test-install test format lint prove bench bench-cluster bench-tls bench-service bench-examples bench-questions redis-suite clean

help: ## Show what there is to make
	@grep -hE '^[a-z%-]+:.*##' $(MAKEFILE_LIST) | sed 's/:.*## /\t/' | expand -t 16

setup: packages rocksdb ## Install what a build lacks, and compile RocksDB once into a cache

build: PROFILE := release
build: start ## Build the release binaries

.PHONY: start
start: packages headers
	@+$(SIDE_BY_SIDE) rocksdb crates PROFILE=$(PROFILE)
	@$(ENV) cargo build --profile $(PROFILE) --locked -p breccia -p breccia-load

.PHONY: packages headers rocksdb crates
packages:
	@tools/setup.sh

rocksdb: headers
headers rocksdb: packages
	@+[ "$$(uname -m)" != x86_64 ] || { $(ENV) $(MAKE) --no-print-directory -f tools/rocksdb.mk DIR="$$rocksdb_cache" $@; }

# What the binary consists of, as far as that needs no RocksDB: it compiles beside it.
crates:
	@+ROCKSDB_FOLLOWS=1; $(ENV) cargo build --profile $(PROFILE) --locked --lib -p breccia

run: start ## Start three nodes in one process with the flights sample, until Ctrl-C
	@[ $(PROFILE) != quick ] || echo "run: a quick build, slower than a release;" \
	  "at full speed: make run PROFILE=release" >&2
	@exec $${CARGO_TARGET_DIR:-target}/$(PROFILE)/breccia \
	  dev --nodes 3 --data $(DATA) --sample flights

cluster: start ## Start three nodes as three processes, until Ctrl-C
	@exec tools/cluster.sh $${CARGO_TARGET_DIR:-target}/$(PROFILE)/breccia $(DATA)-cluster

install: build ## Install the binaries into PREFIX (/usr/local), and their line numbers apart
	@tools/install.sh $(PREFIX)

package: build ## Make a Debian package and an archive in target/package; VERSION
	@tools/setup.sh dpkg-dev:dpkg-shlibdeps
	@tools/package.sh $(VERSION)

test-install: build ## Install it in every way that the manual names, and use it
	@tools/setup.sh dpkg-dev:dpkg-shlibdeps debootstrap:debootstrap qemu-user:qemu-x86_64
	@tools/test-install.sh

format: ## Check the formatting
	@cargo fmt --all --check

lint: packages headers ## Run clippy and rustdoc, where warnings are errors
	@+ROCKSDB_FOLLOWS=1; $(ENV) cargo clippy --workspace --all-targets --locked -- -D warnings
	@+ROCKSDB_FOLLOWS=1; $(ENV) RUSTDOCFLAGS=-Dwarnings cargo doc --workspace --no-deps --locked --quiet

test: format packages headers ## Run every test: unit, property, conformance, wire, process
	@tools/setup.sh curl:curl iproute2:ip redis-tools:redis-cli python3-redis lld:wasm-ld rustc:/usr/bin/rustc \
	  libstd-rust-dev-wasm32 nodejs:node npm:npm
	@tools/test-clients.sh
	@$(if $(CHROMIUM),,tools/setup.sh chromium:chromium || true) # the tests of pages say what to do without it
	@+$(SIDE_BY_SIDE) rocksdb lint
	@$(ENV) cargo test --workspace --exclude breccia-bench --locked --no-fail-fast

prove: build ## Faults on real nodes under load for SECONDS (1800); NODES, SEED, FAULTS, SERVICE=1, TLS=1
	@$(ENV) cargo build --release --locked -p breccia-prove
	@[ -z "$(SERVICE)" ] || { $(ENV) cargo build --release --locked -p breccia --example register; }
	@$${CARGO_TARGET_DIR:-target}/release/breccia-prove \
	  --binary $${CARGO_TARGET_DIR:-target}/release/$(if $(SERVICE),examples/register --service,breccia) --nodes $(NODES) --seconds $(SECONDS) --room \
	  $(if $(filter-out 1 2,$(NODES)),--gap-max-ms 3000) \
	  $(if $(TLS),--tls) $(if $(SEED),--seed $(SEED)) $(if $(FAULTS),--faults $(FAULTS))

bench: build ## Compare the store with raw RocksDB, and the node with redis-server
	@tools/setup.sh redis-server:redis-server redis-tools:redis-benchmark
	@$(ENV) tools/bench.sh

bench-cluster: build ## Compare three nodes with three of etcd, and Redis with replicas
	@tools/setup.sh etcd-server:etcd redis-server:redis-server redis-tools:redis-cli
	@$(ENV) tools/bench-cluster.sh

bench-tls: build ## Compare three nodes that speak TLS with three that do not
	@$(ENV) tools/bench-tls.sh

bench-service: build ## Compare the calls of a service of one's own with the node's own rows
	@$(ENV) cargo build --release --locked -p stock -p breccia-bench --bin stock --bin service
	@$(ENV) tools/bench-service.sh

example-%: build ## Run a system of examples on three nodes with its sample, as example-facets
	@$(ENV) cargo run --release --locked -p $* -- dev --nodes 3 --sample $(SAMPLE_$*)
SAMPLE_crawl-scheduler = urls
SAMPLE_facets = products
SAMPLE_html-archive = pages
SAMPLE_metrics = events
SAMPLE_price-history = prices

bench-examples: build ## Measure the systems in examples, and DuckDB and SQLite at their work (PAGES: a folder of HTML)
	@tools/setup.sh python3-venv
	@$(ENV) cargo build --release --locked -p price-history -p html-archive -p metrics -p crawl-scheduler -p facets \
	  -p breccia-bench --bins
	@$(ENV) tools/bench-examples.sh $(PAGES)

bench-questions: build ## Compare questions with shipping rows, RocksDB's iterator, DataFusion and DuckDB
	@tools/setup.sh python3-venv
	@$(ENV) tools/bench-questions.sh

redis-suite: build ## Run the units of Redis's own test suite that apply
	@tools/redis-suite.sh

clean: ## Remove what was built here; the cache stays
	@rm -rf target
