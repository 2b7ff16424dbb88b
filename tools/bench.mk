# The benchmarks, which the Makefile includes. `make bench NAME=x` runs the target `bench-x`.

BENCHMARKS := $(shell sed -nE 's/^bench-([a-z-]+):.*/\1/p' tools/bench.mk)
# Some systems set NAME in the environment, to the name of the host.
BENCHMARK := $(if $(filter command line,$(origin NAME)),$(NAME),redis)

.PHONY: $(BENCHMARKS:%=bench-%)

bench-list:
	@echo "Run a benchmark with: make bench NAME=name"
	@sed -nE 's/^bench-([a-z-]+):.*## /  \1\t/p' tools/bench.mk | expand -t 16

bench-redis: build ## Compare one node with Valkey and Kvrocks
	@tools/setup.sh python3-venv redis-tools:redis-benchmark
	@$(ENV) tools/bench.sh

bench-latency: build ## Measure how much the p99 latency of steady writes to three nodes varies; option: BINARY
	@tools/setup.sh jq:jq
	@tools/bench-latency.sh

bench-load: build ## Measure redis-cli --pipe, an import and the reads after it; option: OLD (a binary to compare with)
	@tools/setup.sh python3-venv redis-tools:redis-cli
	@tools/bench-load.sh $(OLD)

bench-pipelines: build ## Measure change feeds and publishes; options: OLD (a binary to compare writes with), ONLY
	@tools/setup.sh python3-venv redis-tools:redis-benchmark
	@tools/bench-pipelines.sh $(OLD)

bench-growth: build ## Grow a cluster under load from one shard to 32 on six nodes; MODE=reads measures reads of many rows
	@tools/setup.sh jq:jq vmtouch:vmtouch
	@$(ENV) tools/bench-growth.sh $(MODE)

bench-scale: $(BUILD_UNLESS_GIVEN) ## Measure 50 nodes, 1,024 shards, a lost zone, distant nodes and skewed load; options: BINARY, OLD, ONLY, SMALL=1
	@tools/setup.sh python3-venv
	@tools/interop.sh scale.py $(or $(BINARY),$(TARGET)/release/breccia) $(OLD) \
	  $(if $(ONLY),--only $(ONLY)) $(if $(SMALL),--small)

bench-indexes: $(BUILD_UNLESS_GIVEN) ## Compare indexes and small queries with PostgreSQL and SQLite; options: BINARY, OLD, ONLY, SYSTEMS, SMALL=1
	@tools/setup.sh python3-venv wrk:wrk
	@tools/interop.sh indexes.py $(or $(BINARY),$(TARGET)/release/breccia) $(OLD) \
	  $(if $(ONLY),--only $(ONLY)) $(if $(SYSTEMS),--systems $(SYSTEMS)) $(if $(SMALL),--small)

bench-postgres: $(BUILD_UNLESS_GIVEN) ## Compare the PostgreSQL protocol on three nodes with PostgreSQL; options: BINARY, ONLY, SMALL=1
	@tools/setup.sh python3-venv
	@tools/interop.sh postgres_bench.py $(or $(BINARY),$(TARGET)/release/breccia) \
	  $(if $(ONLY),--only $(ONLY)) $(if $(SMALL),--small)

bench-transactions: $(BUILD_UNLESS_GIVEN) ## Measure transfers, contention and a killed coordinator on three nodes; options: BINARY, OLD, ONLY, ROUNDS, SMALL=1
	@tools/setup.sh python3-venv
	@tools/interop.sh transactions_bench.py $(or $(BINARY),$(TARGET)/release/breccia) $(OLD) \
	  $(if $(ONLY),--only $(ONLY)) $(if $(ROUNDS),--rounds $(ROUNDS)) $(if $(SMALL),--small)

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

bench-cluster: $(BUILD_UNLESS_GIVEN) ## Compare three nodes with replicated PostgreSQL, MongoDB, etcd and Redis; options: BINARY, ONLY, SMALL=1
	@tools/setup.sh python3-venv
	@tools/bench-cluster.sh $(or $(BINARY),$(TARGET)/release/breccia) \
	  $(if $(ONLY),--only $(ONLY)) $(if $(SMALL),--small)

bench-backup: build ## Compare a backup and a restore of three nodes with cp; option: GIGABYTES (10)
	@$(ENV) tools/bench-backup.sh

bench-tls: build ## Compare three-node clusters with and without TLS between the nodes
	@$(ENV) tools/bench-tls.sh

bench-service: build ## Compare a service with the built-in key-value service; measure sends, watches and index builds
	@tools/build.sh release stock ledger service
	@$(ENV) tools/bench-service.sh

bench-first-build: build ## Measure the first build of a new project, after make run and after make install
	@tools/setup.sh curl:curl
	@+$(MAKE) --no-print-directory start PROFILE=quick
	@tools/bench-first-build.sh $(TARGET)/quick/breccia
	@prefix=$$(mktemp -d); trap 'rm -rf "$$prefix"' EXIT; \
	  tools/install.sh "$$prefix"; tools/bench-first-build.sh "$$prefix/bin/breccia"

bench-examples: build ## Compare the example systems with DuckDB and SQLite; option: PAGES (a directory of HTML)
	@tools/setup.sh python3-venv
	@tools/build.sh release price-history html-archive metrics crawl-scheduler facets systems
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
