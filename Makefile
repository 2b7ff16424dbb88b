# Start with `make run` or `make test`. Both install any missing dependencies.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
DATA ?= breccia-data
SECONDS ?= 1800
NODES ?= 3
PREFIX ?= /usr/local
# The build profile of `make run` and `make cluster`: `quick` builds sooner, `release` runs faster.
PROFILE ?= quick
ENV := . tools/env.sh;
# The quick build has a workspace of its own, so that `breccia new` can reuse what it compiles.
QUICK := $${CARGO_TARGET_DIR:-target}/quick
BUILD_QUICK := --manifest-path tools/quick/Cargo.toml --target-dir $(QUICK)/cargo -p breccia-quick
BUILD = cargo build $(if $(filter quick,$(PROFILE)),$(BUILD_QUICK),--profile $(PROFILE) --locked)
# Targets that accept BINARY=path need no build when it is given.
BUILD_UNLESS_GIVEN = $(if $(BINARY),,build)
# Builds two targets in parallel. make's job server limits their jobs to the number of processors.
SIDE_BY_SIDE := $(MAKE) --no-print-directory -j$(shell nproc)

.PHONY: help setup build run cluster install package image compose test-examples test-install test-deploy test-spark test format lint soak sanitize prove prove-splits simulate-placement bench bench-latency bench-load bench-pipelines bench-growth bench-large bench-builds bench-overhead bench-grpc bench-cluster bench-backup bench-tls bench-service bench-first-build bench-examples bench-questions bench-tpch bench-columns bench-collections example-wallet example-tickets redis-suite redis-py-suite redis-compare redis-libraries moments-compare sql-compare clean

help:
	@sed -nE 's/^## (.*)/\n\1:/p; s/^([a-z%-]+):.*## /  \1\t/p' $(MAKEFILE_LIST) | sed 1d | expand -t 22

## Try Breccia

run: start ## Start three nodes in one process with the flights sample, until Ctrl-C
	@[ $(PROFILE) != quick ] || echo "run: this quick build runs slower than a release build;" \
	  "for full speed, use: make run PROFILE=release" >&2
	@if (: </dev/tcp/127.0.0.1/6379) 2>/dev/null; then \
	  echo "run: port 6379 is in use; for a standalone Redis endpoint, set BRECCIA_RESP_STANDALONE=127.0.0.1:PORT" >&2; \
	else export BRECCIA_RESP_STANDALONE=$${BRECCIA_RESP_STANDALONE-127.0.0.1:6379}; fi; \
	exec $${CARGO_TARGET_DIR:-target}/$(PROFILE)/breccia dev --nodes 3 --data $(DATA) --sample flights

cluster: start ## Start three nodes as three processes, until Ctrl-C
	@exec tools/cluster.sh $${CARGO_TARGET_DIR:-target}/$(PROFILE)/breccia $(DATA)-cluster

example-wallet: build ## Run the wallet of the tutorial on three nodes, with its mock bank
example-tickets: build ## Run the workflow example on three nodes, with the same bank
example-wallet example-tickets:
	@$(ENV) cargo build --release --locked -p wallet -p $(@:example-%=%)
	@release=$${CARGO_TARGET_DIR:-target}/release; export WALLET_BANK=127.0.0.1:7500; \
	  $$release/mock-bank $$WALLET_BANK & trap "kill $$! 2>/dev/null || true" EXIT; $$release/$(@:example-%=%) dev --nodes 3

example-%: build ## Run an example system on three nodes with its sample, such as example-facets
	@$(ENV) cargo run --release --locked -p $* -- dev --nodes 3 --sample $(SAMPLE_$*)
SAMPLE_crawl-scheduler = urls
SAMPLE_facets = products
SAMPLE_html-archive = pages
SAMPLE_metrics = events
SAMPLE_price-history = prices

## Build and install

setup: headers ## Install missing build dependencies, and compile RocksDB once into a cache
	@+$(SIDE_BY_SIDE) rocksdb

build: PROFILE := release
build: start ## Build the release binaries

.PHONY: start
start: packages headers
	@+$(SIDE_BY_SIDE) rocksdb crates PROFILE=$(PROFILE)
	@$(ENV) $(BUILD) -p breccia -p breccia-load
	@[ $(PROFILE) != quick ] || ln -sf cargo/debug/{breccia,breccia-load} $(QUICK)

.PHONY: packages headers rocksdb crates
packages:
	@tools/setup.sh

rocksdb: headers
headers rocksdb: packages
	@+[ "$$(uname -m)" != x86_64 ] || { $(ENV) $(MAKE) --silent -f tools/rocksdb.mk DIR="$$rocksdb_cache" $@; }

# The crates of the binary, which compile alongside RocksDB because only the linker needs it.
crates: $(if $(filter quick,$(PROFILE)),tools/quick/Cargo.lock)
	@+ROCKSDB_FOLLOWS=1; $(ENV) $(BUILD) --lib -p breccia -p breccia-load

# Cargo keeps these versions, and removes the packages that the quick build does not use.
tools/quick/Cargo.lock: Cargo.lock
	@cp $< $@

install: build ## Install the binaries, their debug information and the source into PREFIX (/usr/local)
	@tools/install.sh $(PREFIX)

package: build ## Build a Debian package and an archive in target/package; option: VERSION
	@tools/setup.sh dpkg-dev:dpkg-shlibdeps
	@tools/package.sh $(VERSION)

image: $(BUILD_UNLESS_GIVEN) ## Build the container image in target/image, without a daemon
	@tools/setup.sh buildah:buildah ca-certificates
	@tools/image.sh

compose: image ## Start three secured nodes with Docker Compose
	@docker load --input $${CARGO_TARGET_DIR:-target}/image/breccia.tar
	@install -d -m 700 packaging/secrets # The containers' user must be able to read the file itself.
	@[ -s packaging/secrets/cluster ] || { umask 022; head -c 32 /dev/urandom | base64 >packaging/secrets/cluster; }
	@docker compose --project-name breccia --file packaging/compose.yaml up --detach --wait
	@echo "The console is at https://localhost:7400/console; to sign in, create a token with:" \
	  "docker compose -p breccia exec breccia-1 breccia token admin"

clean: ## Remove the target directory, but keep the cache
	@rm -rf target

## Check a change

test: ## Run the linters and the test suite; ONLY=text runs only the tests with that in their name
	@PATH=$$PATH:/usr/sbin:/sbin tools/setup.sh curl:curl iproute2:ip jq:jq lld:wasm-ld nodejs:node npm:npm \
	  openssl:openssl python3-redis python3-venv redis-tools:redis-cli shellcheck:shellcheck
	@tools/test-target.sh tools/test.sh

format: ## Check the formatting
	@cargo fmt --all --check

lint: headers ## Run clippy and rustdoc, treating warnings as errors
	@tools/test-target.sh tools/lint.sh

test-examples: headers ## Check that the examples of released commits still compile
	@tools/test-target.sh tools/test-released-examples.sh 3df273d 250a1d5

## Run long tests

# SERVICE=1 makes three runs, of SECONDS each. SERVICE=register, wallet or tickets makes one of them.
SERVICES = $(if $(SERVICE),$(or $(filter register wallet tickets,$(SERVICE)),register wallet tickets))
PROVE = $${CARGO_TARGET_DIR:-target}/release/breccia-prove --nodes $(NODES) --seconds $(SECONDS) --room \
  $(if $(filter-out 1 2,$(NODES)),--gap-max-ms 3000 --advice --overlap) \
  $(if $(TLS),--tls) $(if $(SEED),--seed $(SEED)) $(if $(FAULTS),--faults $(FAULTS)) \
  --binary $${CARGO_TARGET_DIR:-target}/release

prove: build ## Inject faults into a cluster under load for SECONDS (1800); options: NODES, SEED, FAULTS, SERVICE=1, TLS=1
	@$(ENV) cargo build --release --locked -p breccia-prove
	@$(if $(SERVICES),,$(PROVE)/breccia)
	@$(if $(filter register,$(SERVICES)),$(ENV) cargo build --release --locked -p breccia --example register; \
	  $(PROVE)/examples/register --service)
	@$(ENV) for example in $(filter wallet tickets,$(SERVICES)); do \
	  cargo build --release --locked -p $$example --bin $$example; $(PROVE)/$$example --$$example; done

prove-splits: setup ## Run the long tests of splits, such as a loss of power at every durable step
	@$(ENV) tools/test-target.sh cargo test --workspace --exclude breccia-bench --locked \
	  --test process --test suite -- --ignored --nocapture --test-threads 1

soak: build ## Look for leaks under every family of request for SECONDS (1800); option: ONLY=strings,sql
	@$(ENV) cargo build --release --locked -p breccia -p breccia-load -p ledger --bin ledger
	@$(ENV) cargo build --release --locked -p breccia-prove
	@release=$${CARGO_TARGET_DIR:-target}/release; \
	  $$release/breccia-soak --binary $$release/ledger --seconds $(SECONDS) $(if $(ONLY),--only $(ONLY))

sanitize: setup ## Run Breccia's C++ under the address, leak and thread sanitizers
	@tools/setup.sh libclang-rt-dev
	@tools/sanitize.sh

simulate-placement: ## Simulate the placement of 4,096 shards on 100 nodes
	@$(ENV) cargo run --release --locked -p breccia-ring --example simulate

test-install: build ## Test every installation method in the manual
	@tools/setup.sh dpkg-dev:dpkg-shlibdeps debootstrap:debootstrap qemu-user:qemu-x86_64 curl:curl
	@tools/test-install.sh

test-deploy: image ## Test the image, the Compose file and the Helm chart, as root
	@tools/setup.sh curl:curl iproute2:ip jq:jq openssl:openssl
	@tools/test-deploy.sh

## Test against other programs

redis-suite: build ## Run the applicable units of Redis's own test suite
	@tools/redis-suite.sh

redis-py-suite: $(BUILD_UNLESS_GIVEN) ## Run redis-py's own tests on the standalone endpoint; options: NODES, ONLY
	@NODES=$(NODES) tools/redis-py-suite.sh $(ONLY)

redis-compare: $(BUILD_UNLESS_GIVEN) ## Compare random commands and Lua programs with Redis; options: NODES=1, SEED, STEPS, PROGRAMS, ONLY
	@NODES=$(NODES) tools/redis-compare.sh $(ONLY)

redis-libraries: $(BUILD_UNLESS_GIVEN) ## Test Redis libraries on three nodes, and job queues while leaders are killed; options: JOBS, ONLY
	@tools/setup.sh python3-venv nodejs:node npm:npm
	@tools/redis-libraries.sh $(ONLY)

moments-compare: $(BUILD_UNLESS_GIVEN) ## Compare restores to a moment with what Valkey held then; options: MOMENTS (40), SEED
	@tools/moments-compare.sh

sql-compare: $(BUILD_UNLESS_GIVEN) ## Compare the results of random queries with DuckDB's; options: QUERIES (50000), SEED, SKIP
	@tools/sql-compare.sh

test-spark: build ## Exchange Parquet files with PySpark in both directions
	@tools/setup.sh python3-venv default-jre-headless:java
	@tools/test-spark.sh

## Run benchmarks

bench: build ## Compare one node with Valkey and Kvrocks
	@tools/setup.sh python3-venv redis-tools:redis-benchmark
	@$(ENV) tools/bench.sh

bench-latency: build ## Measure how much the p99 latency of steady writes to three nodes varies; option: BINARY
	@tools/setup.sh jq:jq
	@tools/bench-latency.sh

bench-load: build ## Compare redis-cli --pipe, an import and the reads after it with the binary OLD
	@tools/setup.sh python3-venv redis-tools:redis-cli
	@tools/bench-load.sh $(OLD)

bench-pipelines: build ## Measure change feeds and publishes; options: OLD (a binary to compare writes with), ONLY
	@tools/setup.sh python3-venv redis-tools:redis-benchmark
	@tools/bench-pipelines.sh $(OLD)

bench-growth: build ## Grow a cluster under load from one shard to 32 on six nodes; MODE=reads measures reads of many rows
	@tools/setup.sh jq:jq vmtouch:vmtouch
	@$(ENV) tools/bench-growth.sh $(MODE)

bench-collections: $(BUILD_UNLESS_GIVEN) ## Compare collections with Valkey and Kvrocks; MODE=sizes compares small with large ones
	@tools/bench-collections.sh $(MODE) $(ONLY)

bench-large: build ## Compare one node with Kvrocks on values of 50 kB
	@tools/setup.sh python3-venv redis-tools:redis-cli
	@$(ENV) tools/bench-large.sh

bench-builds: build ## Compare this build with the binary OLD, both under load at the same time
	@tools/setup.sh python3-venv jq:jq
	@$(ENV) tools/bench-builds.sh $(OLD)

bench-overhead: build ## Compare the processor time per request with and without statistics, or with the binary OLD
	@tools/setup.sh python3-venv jq:jq
	@$(ENV) tools/bench-overhead.sh

bench-grpc: build ## Compare the Rust client and unary gRPC calls with the Redis protocol
	@$(ENV) tools/bench-grpc.sh

bench-cluster: build ## Compare three nodes with a three-node etcd cluster, and with Redis with replicas
	@tools/setup.sh etcd-server:etcd redis-server:redis-server redis-tools:redis-cli
	@$(ENV) tools/bench-cluster.sh

bench-backup: build ## Compare a backup and a restore of three nodes with cp; option: GIGABYTES (10)
	@$(ENV) tools/bench-backup.sh

bench-tls: build ## Compare three-node clusters with and without TLS between the nodes
	@$(ENV) tools/bench-tls.sh

bench-service: build ## Compare a service with the built-in key-value service; measure sends, watches and index builds
	@$(ENV) cargo build --release --locked -p stock -p ledger -p breccia-bench --bin stock --bin ledger --bin service
	@$(ENV) tools/bench-service.sh

bench-first-build: build ## Measure the first build of a new project, after make run and after make install
	@tools/setup.sh curl:curl
	@+$(MAKE) --no-print-directory start PROFILE=quick
	@tools/bench-first-build.sh $(QUICK)/breccia
	@prefix=$$(mktemp -d); trap 'rm -rf "$$prefix"' EXIT; \
	  tools/install.sh "$$prefix"; tools/bench-first-build.sh "$$prefix/bin/breccia"

bench-examples: build ## Compare the example systems with DuckDB and SQLite; option: PAGES (a directory of HTML)
	@tools/setup.sh python3-venv
	@$(ENV) cargo build --release --locked -p price-history -p html-archive -p metrics -p crawl-scheduler -p facets \
	  -p breccia-bench --bins
	@$(ENV) tools/bench-examples.sh $(PAGES)

bench-questions: build ## Compare queries with exporting the rows, RocksDB's iterator, DataFusion and DuckDB
	@tools/setup.sh python3-venv
	@$(ENV) tools/bench-questions.sh

bench-tpch: build ## Compare the TPC-H queries with DuckDB, on one node and on three; option: SCALE (1)
	@tools/setup.sh python3-venv
	@$(ENV) tools/bench-tpch.sh

bench-columns: build ## Compare sums over columns that exceed memory with DuckDB; measure their cost to writes
	@tools/setup.sh python3-venv redis-tools:redis-benchmark
	@$(ENV) tools/bench-columns.sh
