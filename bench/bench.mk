# The benchmarks, which the Makefile includes. `make bench NAME=x` runs the target `bench-x`.

BENCHMARKS := $(shell sed -nE 's/^bench-([a-z-]+):.*/\1/p' bench/bench.mk)
# Some systems set NAME in the environment, to the name of the host.
BENCHMARK := $(if $(filter command line,$(origin NAME)),$(NAME),redis)
MEASURED = $(or $(BINARY),$(PROGRAMS_DIR)/breccia)

.PHONY: $(BENCHMARKS:%=bench-%)

bench-list:
	@echo "Run a benchmark with: make bench NAME=name [PROFILE=fast]"
	@echo "With BINARY=path, all but examples and first-build measure that binary without a build."
	@sed -nE 's/^bench-([a-z-]+):.*## /  \1\t/p' bench/bench.mk | expand -t 16

bench-builds: $(BUILD_UNLESS_GIVEN) ## Compare the rates of gets, puts and SQL by key with the binary OLD; options: ONLY, ROUNDS, SMALL=1
	@tools/build/setup.sh python3-venv wrk:wrk
	@bench/python.sh builds.py $(MEASURED) $(OLD) \
	  $(if $(ONLY),--only $(ONLY)) $(if $(ROUNDS),--rounds $(ROUNDS)) $(if $(SMALL),--small)

bench-redis: $(BUILD_UNLESS_GIVEN) ## Compare one node with Valkey and Kvrocks
	@tools/build/setup.sh python3-venv redis-tools:redis-benchmark
	@bench/redis.sh

bench-load: $(BUILD_UNLESS_GIVEN) ## Measure redis-cli --pipe, an import and the reads after it; option: OLD (a binary to compare with)
	@tools/build/setup.sh python3-venv redis-tools:redis-cli
	@bench/load.sh $(OLD)

bench-imports: $(BUILD_UNLESS_GIVEN) ## Compare imports of CSV, NDJSON and Parquet on three nodes with the binary OLD; option: ROUNDS
	@tools/build/setup.sh python3-venv
	@bench/imports.sh $(OLD)

bench-pipelines: $(BUILD_UNLESS_GIVEN) ## Measure change feeds and publishes; options: OLD (a binary to compare writes with), ONLY
	@tools/build/setup.sh python3-venv redis-tools:redis-benchmark
	@bench/pipelines.sh $(OLD)

bench-growth: $(BUILD_UNLESS_GIVEN) ## Grow a cluster under load from one shard to 32 on six nodes
	@tools/build/setup.sh jq:jq
	@bench/growth.sh

bench-scale: $(BUILD_UNLESS_GIVEN) ## Measure 50 nodes, 1,024 shards, a lost zone, distant nodes and skewed load; options: OLD, ONLY, SMALL=1
	@tools/build/setup.sh python3-venv
	@bench/python.sh scale.py $(MEASURED) $(OLD) \
	  $(if $(ONLY),--only $(ONLY)) $(if $(SMALL),--small)

bench-indexes: $(BUILD_UNLESS_GIVEN) ## Compare indexes and small queries with PostgreSQL and SQLite; options: ONLY, SYSTEMS, SMALL=1
	@tools/build/setup.sh python3-venv wrk:wrk
	@bench/python.sh indexes.py $(MEASURED) \
	  $(if $(ONLY),--only $(ONLY)) $(if $(SYSTEMS),--systems $(SYSTEMS)) $(if $(SMALL),--small)

bench-everyday: $(BUILD_UNLESS_GIVEN) ## Compare the statements of applications on three nodes with PostgreSQL; options: ONLY, DURATION, ROUNDS, ROWS, KEEP (a folder), HOLD=1
	@tools/build/setup.sh python3-venv
	@bench/everyday.sh $(MEASURED) $(if $(ONLY),--only '$(ONLY)') $(if $(DURATION),--seconds $(DURATION)) \
	  $(if $(ROUNDS),--rounds $(ROUNDS)) $(if $(ROWS),--rows $(ROWS)) $(if $(KEEP),--data '$(KEEP)') $(if $(HOLD),--hold)

bench-postgres: $(BUILD_UNLESS_GIVEN) ## Compare the PostgreSQL protocol on three nodes with PostgreSQL; options: ONLY, SMALL=1
	@tools/build/setup.sh python3-venv
	@bench/python.sh postgres_bench.py $(MEASURED) \
	  $(if $(ONLY),--only $(ONLY)) $(if $(SMALL),--small)

bench-transactions: $(BUILD_UNLESS_GIVEN) ## Measure transfers, contention and a killed coordinator on three nodes; options: ONLY, ROUNDS, SMALL=1
	@tools/build/setup.sh python3-venv
	@bench/python.sh transactions_bench.py $(MEASURED) \
	  $(if $(ONLY),--only $(ONLY)) $(if $(ROUNDS),--rounds $(ROUNDS)) $(if $(SMALL),--small)

bench-snapshots: $(BUILD_UNLESS_GIVEN) ## Measure what snapshots cost; options: OLD (an earlier `ledger` to compare BINARY with), ONLY
	@tools/build/setup.sh python3-venv wrk:wrk redis-tools:redis-benchmark
	@bench/python.sh snapshots.py $(MEASURED) $(OLD) --only $(or $(ONLY),$(if $(OLD),beside) held nodes)

bench-large: $(BUILD_UNLESS_GIVEN) ## Compare one node with Kvrocks on values of 50 kB
	@tools/build/setup.sh python3-venv redis-tools:redis-cli
	@bench/large.sh

bench-grpc: $(BUILD_UNLESS_GIVEN) ## Compare the Rust client and unary gRPC calls with the Redis protocol
	@bench/grpc.sh

bench-cluster: $(BUILD_UNLESS_GIVEN) ## Compare three nodes with replicated MongoDB, etcd and Redis; options: ONLY, SMALL=1
	@tools/build/setup.sh python3-venv
	@bench/cluster.sh $(MEASURED) \
	  $(if $(ONLY),--only $(ONLY)) $(if $(SMALL),--small)

bench-backup: $(BUILD_UNLESS_GIVEN) ## Compare a backup and a restore of three nodes with cp; option: GIGABYTES (10)
	@bench/backup.sh

bench-first-build: build ## Measure the first build of a new project, after make run and after make install
	@tools/build/setup.sh curl:curl
	@+$(MAKE) --no-print-directory start PROFILE=quick
	@bench/first-build.sh $(TARGET)/quick/breccia
	@prefix=$$(mktemp -d); trap 'rm -rf "$$prefix"' EXIT; \
	  tools/package/install.sh "$$prefix"; bench/first-build.sh "$$prefix/bin/breccia"

bench-examples: build ## Compare the example systems with DuckDB and SQLite; option: PAGES (a directory of HTML)
	@tools/build/setup.sh python3-venv
	@tools/build/build.sh $(BUILD_PROFILE) price-history html-archive metrics crawl-scheduler facets systems
	@bench/examples.sh $(PAGES)

bench-questions: $(BUILD_UNLESS_GIVEN) ## Compare repeated queries with DuckDB, on one node and on three
	@tools/build/setup.sh python3-venv
	@bench/questions.sh

bench-tpch: $(BUILD_UNLESS_GIVEN) ## Compare the TPC-H queries with DuckDB, on one node and on three; options: SCALE (1), NODES, ROUNDS, SEED, ONLY, KEEP (a folder), RESTART=0
	@tools/build/setup.sh python3-venv
	@bench/tpch.sh
