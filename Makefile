# What a person types. `make` alone says what there is.
SHELL := /bin/bash
TARGET := $(or $(CARGO_TARGET_DIR),target)
MANIFEST ?= examples/two-regions.yaml
# The data center the drill switches off, and the load it does it under.
DC ?= chengdu-1
ARGS ?=
# All that is ever built for release: packages that are chosen together share their libraries, others would build them again.
RELEASE := cargo build --release --locked $(addprefix -p dujiang-,cli bank lists lab testkit logs)

.PHONY: help up down build release test test-engines test-full drill chaos bench bench-ledger bench-ledger-large bench-observe bench-end-of-day lint clean

help: ## this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-18s %s\n", $$1, $$2 }' Makefile

up: build ## build and run everything of examples/two-regions.yaml until Ctrl-C
	$(TARGET)/debug/dujiang up -f $(MANIFEST) $(ARGS)

down: ## stop what `up --detach` or a killed `up` left running
	$(TARGET)/debug/dujiang down $(ARGS)

# Selects the same features as the tests do, so that `make test` reuses everything compiled here.
build: ## build the binaries and the console for local use; installs missing packages
	@scripts/install-deps up
	@scripts/build-console
	cargo build --locked --workspace --features dujiang-sdk/testing --bin dujiang --bin dujiang-bank

release: ## build fully optimized binaries
	@scripts/install-deps up
	@scripts/build-console
	$(RELEASE) --bin dujiang --bin dujiang-bank

test: ## unit and integration tests and the main whole-platform scenarios; ARGS=SUBSTRING selects tests
	@scripts/install-deps test
	@scripts/test default $(ARGS)

test-engines: ## short tests that need root
	@scripts/install-deps test
	@scripts/test engines $(ARGS)

test-full: ## all remaining tests: long whole-platform scenarios and API fuzzing
	@scripts/install-deps test
	@scripts/test full $(ARGS)

# Strict: a figure beyond its limit is a failure, too.
drill: build ## kill a data center under load and prove that nothing acknowledged is lost
	TARGET=$(TARGET) scripts/drill dc-loss $(DC) --strict $(ARGS)

# Release builds: how long customers wait is to be what they would wait.
chaos: ## break networks, disks, clocks and processes in every way, into docs/fault-matrix.md
	@scripts/install-deps chaos
	@scripts/build-console
	$(RELEASE) --bins
	$(TARGET)/release/chaos $(ARGS)

bench: release ## benchmarks, each beside its peer in the same run
	@scripts/install-deps bench
	bench/run $(ARGS)

bench-ledger: release ## transfers per second beside pgbench's TPC-B
	$(RELEASE) --example saturate
	TARGET=$(TARGET) bench/ledger/run.py $(ARGS)

bench-ledger-large: ## the same load on up to ten million accounts: an hour, and 60 GB of disk
	$(MAKE) bench-ledger ARGS="growth --sizes 100000,1000000,10000000 $(ARGS)"

bench-observe: release ## what observation costs, and how fast it answers, beside its peers
	@scripts/install-deps bench
	$(RELEASE) --example saturate --example measure
	bench/run collecting logs viewers payments $(ARGS)

bench-end-of-day: ## seconds until a million accounts have had their day, alone and under load
	cargo test --release --locked -p dujiang-bank --test it -- --ignored --nocapture million

lint: ## format and lints, as .ci/run demands them
	cargo fmt --all --check
	cargo clippy --workspace --all-targets -- -D warnings

clean: ## what was built; platforms' data is `dujiang down --purge`
	cargo clean
