# Start with `make run` or `make test`. Both install any missing dependencies, except Node.js 26,
# which the tests beyond the quick tier need.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
DATA ?= breccia-data
SECONDS ?= 300
NODES ?= 3
PREFIX ?= /usr/local
# The build profile: `quick` builds sooner, `release` runs faster, and `fast` is optimized but incremental.
# `run`, `cluster`, `prove` and `soak` default to `quick`, and what depends on `build` to `release`.
PROFILE ?= quick
BUILD_PROFILE := $(if $(filter command line,$(origin PROFILE)),$(PROFILE),release)
# Scripts get this as $programs_dir from tools/env.sh.
export PROGRAMS_DIR := $(or $(CARGO_TARGET_DIR),target)/$(BUILD_PROFILE)
ENV := . tools/env.sh;
TARGET := $${CARGO_TARGET_DIR:-target}
# Targets that accept BINARY=path need no build when it is given.
BUILD_UNLESS_GIVEN = $(if $(BINARY),,build)
# Builds two targets in parallel. make's job server limits their jobs to the number of processors.
SIDE_BY_SIDE := $(MAKE) --no-print-directory -j$(shell nproc)

.PHONY: help setup build run cluster install package image compose test-install test-deploy test-spark test test-release format lint soak sanitize prove prove-scale prove-repetitions prove-splits simulate-placement bench example-offers example-wallet example-tickets redis-suite redis-py-suite redis-compare redis-libraries moments-compare round-trip sql-compare postgres-clients applications sqlalchemy-suite clean

help:
	@sed -nE 's/^## (.*)/\n\1:/p; s/^([a-z%-]+):.*## /  \1\t/p' Makefile | sed 1d | expand -t 22

## Try Breccia

run: start ## Start three nodes in one process with the flights sample, until Ctrl-C
	@[ $(PROFILE) != quick ] || echo "run: this quick build runs slower than a release build;" \
	  "for full speed, use: make run PROFILE=release" >&2
	@if (: </dev/tcp/127.0.0.1/6379) 2>/dev/null; then \
	  echo "run: port 6379 is in use; for a standalone Redis endpoint, set BRECCIA_RESP_STANDALONE=127.0.0.1:PORT" >&2; \
	else export BRECCIA_RESP_STANDALONE=$${BRECCIA_RESP_STANDALONE-127.0.0.1:6379}; fi; \
	used=$$(for port in 5432 5433 5434; do if (: </dev/tcp/127.0.0.1/$$port) 2>/dev/null; then echo $$port; break; fi; done); \
	if [ -n "$$used" ] && [ ! -v BRECCIA_POSTGRES ]; then \
	  echo "run: port $$used is in use; for the PostgreSQL protocol, set BRECCIA_POSTGRES=127.0.0.1:PORT" >&2; \
	else export BRECCIA_POSTGRES=$${BRECCIA_POSTGRES-127.0.0.1:5432}; fi; \
	exec $(TARGET)/$(PROFILE)/breccia dev --nodes 3 --data $(DATA) --sample flights

cluster: start ## Start three nodes as three processes, until Ctrl-C
	@exec tools/servers/cluster.sh $(TARGET)/$(PROFILE)/breccia $(DATA)-cluster

example-offers: ## Run a Python application with SQLAlchemy on the nodes of `make run`; option: OFFERS_URL
	@tools/build/setup.sh python3-venv
	@tools/clients/example-offers.sh

example-wallet: build ## Run the wallet of the tutorial on three nodes, with its mock bank
example-tickets: build ## Run the workflow example on three nodes, with the same bank
example-wallet example-tickets:
	@tools/build/build.sh $(BUILD_PROFILE) mock-bank $(@:example-%=%)
	@export WALLET_BANK=127.0.0.1:7500; \
	  $(PROGRAMS_DIR)/mock-bank $$WALLET_BANK & trap "kill $$! 2>/dev/null || true" EXIT; $(PROGRAMS_DIR)/$(@:example-%=%) dev --nodes 3

example-%: build ## Run an example system on three nodes with its sample, such as example-facets
	@tools/build/build.sh $(BUILD_PROFILE) $*
	@exec $(PROGRAMS_DIR)/$* dev --nodes 3 --sample $(SAMPLE_$*)
SAMPLE_crawl-scheduler = urls
SAMPLE_facets = products
SAMPLE_html-archive = pages
SAMPLE_metrics = events
SAMPLE_price-history = prices

## Build and install

setup: headers ## Install missing build dependencies, and compile RocksDB and jemalloc once into a cache
	@+$(SIDE_BY_SIDE) jemalloc rocksdb

build: ## Build the release binaries; option: PROFILE=fast
	@+$(MAKE) --no-print-directory start PROFILE=$(BUILD_PROFILE)

.PHONY: start
start: packages headers
	@+$(SIDE_BY_SIDE) crates rocksdb PROFILE=$(PROFILE)
	@tools/build/build.sh $(PROFILE) breccia breccia-load

.PHONY: packages headers rocksdb jemalloc crates
packages:
	@tools/build/setup.sh

rocksdb: headers
headers rocksdb: packages
	@+[ "$$(uname -m)" != x86_64 ] || { $(ENV) $(MAKE) --silent -f tools/build/rocksdb.mk DIR="$$rocksdb_cache" $@; }

jemalloc: packages
	@+[ "$$(uname -m)" != x86_64 ] || { $(ENV) mkdir -p "$$breccia_cache"; flock "$$jemalloc_cache.lock" \
	  $(MAKE) --silent -f tools/build/jemalloc.mk DIR="$$jemalloc_cache" VERSION="$$jemalloc_sys_version"; }

# The crates of the binary, which compile alongside RocksDB because only the linker needs it.
crates: jemalloc
	@+tools/build/build.sh $(PROFILE) --libraries

install: build ## Install the binaries, their debug information and the source into PREFIX (/usr/local)
	@tools/package/install.sh $(PREFIX)

package: build ## Build a Debian package and an archive in target/package; option: VERSION
	@tools/build/setup.sh dpkg-dev:dpkg-shlibdeps
	@tools/package/package.sh $(VERSION)

image: $(BUILD_UNLESS_GIVEN) ## Build the container image in target/image, without a daemon
	@tools/build/setup.sh buildah:buildah ca-certificates
	@tools/package/image.sh

compose: image ## Start three secured nodes with Docker Compose; POSTGRES_PORTS=1 also publishes 5432 to 5434
	@docker load --input $(TARGET)/image/breccia.tar
	@install -d -m 700 packaging/secrets # The containers' user must be able to read the file itself.
	@[ -s packaging/secrets/cluster ] || { umask 022; head -c 32 /dev/urandom | base64 >packaging/secrets/cluster; }
	@docker compose --project-name breccia --file packaging/compose.yaml \
	  $(if $(POSTGRES_PORTS),--file packaging/compose.postgres.yaml) up --detach --wait
	@echo "The console is at https://localhost:7400/console; to sign in, create a token with:" \
	  "docker compose -p breccia exec breccia-1 breccia token admin"

clean: ## Remove the target directory, but keep the cache
	@rm -rf target

## Check a change

test: ## Run the quick tier of the tests; ALL=1 runs the full tier and the linters; options: CRATE, ONLY, TIMES=1
	@tools/build/shared-target.sh tools/test/test.sh

test-release: ## Run the slow tests that ALL=1 leaves out, rustdoc, and the test of the package; option: TIMES=1
	@RELEASE=1 tools/build/shared-target.sh tools/test/test.sh

format: ## Check the formatting
	@cargo fmt --all --check

lint: headers jemalloc ## Run clippy and rustdoc, treating warnings as errors
	@tools/build/shared-target.sh tools/test/lint.sh

## Run long tests

# SERVICE=1 makes three runs, of SECONDS each. SERVICE=register, wallet or tickets makes one of them.
SERVICES = $(if $(SERVICE),$(or $(filter register wallet tickets,$(SERVICE)),register wallet tickets))
# Nodes start from links in the directory $$held, so that a build during the run does not replace them.
HOLD = held=$$(mktemp -d $(TARGET)/$(PROFILE)/held.XXXXXX); trap 'rm -r "$$held"' EXIT; \
  ln -t "$$held" $(addprefix $(TARGET)/$(PROFILE)/,$(1));
PROVE = $(TARGET)/$(PROFILE)/breccia-prove --nodes $(NODES) --seconds $(SECONDS) --room --indexes --transactions \
  --statements $(if $(filter-out 1 2,$(NODES)),--gap-max-ms 3000 --advice --overlap) \
  $(if $(TLS),--tls) $(if $(SEED),--seed $(SEED)) $(if $(FAULTS),--faults $(FAULTS)) \
  --binary $$held

prove: start ## Inject faults into a cluster under load for SECONDS (300); options: PROFILE, NODES, SEED, FAULTS, SERVICE=1, TLS=1
	@PATH=$$PATH:/usr/sbin:/sbin tools/build/setup.sh iproute2:ip
	@tools/build/build.sh $(PROFILE) breccia-prove $(SERVICES)
	@$(call HOLD,breccia $(SERVICES)) $(if $(SERVICES),,$(PROVE)/breccia;) \
	  for service in $(SERVICES); do $(PROVE)/$$service --$${service/register/service}; done

prove-scale: NODES = 25
prove-scale: start ## Kill a zone, fill a disk, and drain and add nodes under load; options: PROFILE, NODES (25), SHARDS (16), SEED
	@tools/build/build.sh $(PROFILE) breccia-prove
	@$(call HOLD,breccia) $(TARGET)/$(PROFILE)/breccia-prove --binary $$held/breccia --zones \
	  --nodes $(NODES) --shards $(or $(SHARDS),16) --rate 40 --clients 2 --serve=--threads=1 \
	  --gap-max-ms 10000 --patience-seconds 240 $(if $(SEED),--seed $(SEED))

round-trip: $(if $(BINARY),,start) ## Copy random tables in every way, while data expires and commands are killed; options: ROUNDS (24), SEED, NODES=1
	@NODES=$(NODES) BINARY=$(or $(BINARY),$(TARGET)/$(PROFILE)/breccia) tools/compare/round-trip.sh

prove-repetitions: ## Run all tests, with more rounds, seeds and load in the costliest; options: CRATE, ONLY
	@BRECCIA_THOROUGH=1 $(MAKE) --no-print-directory test ALL=1 $(if $(CRATE)$(ONLY),,test-release)

prove-splits: setup ## Run the long tests of splits, such as a loss of power at every durable step
	@$(ENV) tools/build/shared-target.sh cargo test --workspace --exclude breccia-bench --locked \
	  --test process --test suite -- --ignored --nocapture --test-threads 1

soak: start ## Look for leaks under each family of request for SECONDS (300); options: PROFILE, SEED, ONLY=strings,sql
	@tools/build/build.sh $(PROFILE) breccia-soak ledger
	@$(call HOLD,ledger) $(TARGET)/$(PROFILE)/breccia-soak --binary $$held/ledger --seconds $(SECONDS) \
	  $(if $(SEED),--seed $(SEED)) $(if $(ONLY),--only $(ONLY))

sanitize: setup ## Run Breccia's C++ under the address, leak and thread sanitizers
	@tools/build/setup.sh libclang-rt-dev
	@tools/test/sanitize.sh

simulate-placement: ## Simulate the placement of 4,096 shards on 100 nodes
	@$(ENV) cargo build --release --locked --workspace --example simulate
	@$(TARGET)/release/examples/simulate

test-install: build ## Test every installation method in the manual
	@tools/build/setup.sh dpkg-dev:dpkg-shlibdeps debootstrap:debootstrap qemu-user:qemu-x86_64 curl:curl
	@tools/package/test-install.sh

test-deploy: image ## Test the image, the Compose file and the Helm chart, as root
	@tools/build/setup.sh curl:curl iproute2:ip jq:jq openssl:openssl
	@tools/package/test-deploy.sh

## Test against other programs

redis-suite: build ## Run the applicable units of Redis's own test suite
	@tools/clients/redis-suite.sh

redis-py-suite: $(BUILD_UNLESS_GIVEN) ## Run redis-py's own tests on the standalone endpoint; options: NODES, ONLY
	@NODES=$(NODES) tools/clients/redis-py-suite.sh $(ONLY)

redis-compare: $(BUILD_UNLESS_GIVEN) ## Compare random commands and Lua programs with Redis; options: NODES=1, SEED, STEPS, PROGRAMS, ONLY
	@NODES=$(NODES) tools/compare/redis.sh $(ONLY)

redis-libraries: $(BUILD_UNLESS_GIVEN) ## Test Redis libraries on three nodes, and job queues while leaders are killed; options: JOBS, ONLY
	@tools/build/setup.sh python3-venv
	@tools/clients/redis-libraries.sh $(ONLY)

moments-compare: $(BUILD_UNLESS_GIVEN) ## Compare restores to a moment with what Valkey held then; options: MOMENTS (40), SEED
	@tools/compare/moments.sh

sql-compare: $(BUILD_UNLESS_GIVEN) ## Compare the results of random statements with PostgreSQL's; options: POSTGRES_BIN, NODES, QUERIES, SELECTIVE, STATEMENTS, SPILLING, SEED, SKIP
	@tools/compare/sql.sh

postgres-clients: $(BUILD_UNLESS_GIVEN) ## Compare what psql, drivers, ORMs and a notebook get from three secured nodes and from PostgreSQL; option: ONLY
	@tools/build/setup.sh python3-venv default-jdk-headless:javac libpostgresql-jdbc-java
	@tools/clients/postgres-clients.sh $(ONLY)

applications: $(BUILD_UNLESS_GIVEN) ## Compare Django, Rails, dbt and pg_dump on three secured nodes and on PostgreSQL; options: NODES=1, ONLY
	@tools/build/setup.sh python3-venv
	@NODES=$(NODES) tools/clients/applications.sh $(ONLY)

sqlalchemy-suite: $(BUILD_UNLESS_GIVEN) ## Run SQLAlchemy's compliance suite for dialects, and classify its failures; option: ONLY
	@tools/build/setup.sh python3-venv
	@tools/clients/sqlalchemy-suite.sh $(if $(ONLY),-k '$(ONLY)')

test-spark: build ## Exchange Parquet files with PySpark in both directions
	@tools/build/setup.sh python3-venv default-jre-headless:java
	@tools/clients/spark.sh

## Run benchmarks

include bench/bench.mk

bench: bench-$(or $(filter $(BENCHMARKS),$(BENCHMARK)),list) ## Run the benchmark NAME (redis); NAME=list lists them; option: PROFILE=fast
	@$(if $(filter $(BENCHMARKS),$(BENCHMARK)),,echo "bench: NAME must be one of the names above" >&2; exit 2)
