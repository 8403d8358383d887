# Development tasks. Targets create .venv on first use and update it when the lock file changes.
.DEFAULT_GOAL := help
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c

VENV := .venv
STAMP := $(VENV)/.ready
DEMO_STAMP := $(VENV)/.demo-ready
BIN := $(VENV)/bin
PYTEST := $(BIN)/pytest
# One more worker than CPUs, because many tests spend their time waiting for nodes.
WORKERS ?= $(shell expr $$(getconf _NPROCESSORS_ONLN) + 1)
PARALLEL = -n $(WORKERS)
SIM_TESTS := tests/simulation

# Isolate .venv from Python settings inherited from the shell.
unexport PYTHONHOME PYTHONPATH
# A test run starts many processes, and each would recompile every module without cached bytecode.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help setup demo city test test-slow test-sim interop-tools test-interop test-all faults soak fuzz mutants style check bench leader-loss docs screenshots messages fmt clean lock release advisories

help: ## List the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "%-13s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

setup: $(STAMP) ## Create .venv from requirements.lock

$(STAMP): requirements.lock pyproject.toml client/pyproject.toml .python-version
	@python="$$(bash scripts/find_python.sh)" && "$$python" scripts/create_venv.py

$(DEMO_STAMP): examples/requirements.lock pyproject.toml client/pyproject.toml .python-version
	@python="$$(bash scripts/find_python.sh)" && "$$python" scripts/create_venv.py --demo

# Recreate the environment if its interpreter is missing or its directory was moved.
ifeq ($(shell [ -x $(BIN)/python ] && grep -F "$$(pwd -P)/$(VENV)" $(VENV)/pyvenv.cfg),)
.PHONY: $(STAMP) $(DEMO_STAMP)
endif

# Also recreate it if PYTHON selects another interpreter.
BASE_PYTHON = -c 'import sys; print(sys.base_prefix, sys.version)' 2>/dev/null
ifdef PYTHON
ifneq ($(shell "$(PYTHON)" $(BASE_PYTHON)),$(shell $(BIN)/python $(BASE_PYTHON)))
.PHONY: $(STAMP) $(DEMO_STAMP)
endif
endif

demo: $(DEMO_STAMP) ## Run a demo in which five departments share data and an auditor verifies it (KEEP=1 leaves the nodes running)
	@PYTHONPATH=examples $(BIN)/python -m demo $(if $(KEEP),--keep)

city: $(DEMO_STAMP) ## Run a simulated city until Ctrl-C (PEOPLE=3000, DEPARTMENTS=12, MINUTES=10 per simulated day, LOCALE=en|zh)
	@PYTHONPATH=examples $(BIN)/python -m city.town $(if $(PEOPLE),--people $(PEOPLE)) $(if $(DEPARTMENTS),--departments $(DEPARTMENTS)) $(if $(MINUTES),--minutes $(MINUTES)) $(if $(LOCALE),--locale $(LOCALE)) $(if $(PORTAL_HOST),--host $(PORTAL_HOST))

style: $(STAMP)
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/hadolint docker/Dockerfile

check: style ## Check formatting, lint rules, types, import layers and the Dockerfile
	$(BIN)/mypy
	$(BIN)/lint-imports

# A file's tests share a cluster, so they run in one process.
test: style ## Run the unit and integration tests, about three minutes (COVERAGE=1 measures coverage of the core packages; TESTS=paths selects some)
	$(PYTEST) $(PARALLEL) --dist loadfile --no-loadscope-reorder -m "not (slow or extended or faults or interop)" $(if $(COVERAGE),--cov --cov-report=term) $(TESTS)

# Without --no-loadscope-reorder, files with few tests run last, and one of them takes minutes.
test-slow: $(STAMP) ## Run the slow integration, application and browser tests
	$(PYTEST) $(PARALLEL) --dist loadfile --no-loadscope-reorder -m "slow and not (extended or interop)" $(addprefix --ignore=,$(SIM_TESTS))

test-sim: $(STAMP) ## Run the deterministic simulation and seeded-bug tests (SEED=1000 is the first of RUNS=30 seeds per mode)
	$(PYTEST) -n auto --dist worksteal -m "slow and not extended" $(SIM_TESTS)
	PYTHONPATH=tests $(BIN)/python -m simulation.replicas $(or $(SEED),1000) $(or $(RUNS),30)

# These tests mostly wait for timeouts, so two files run side by side.
faults: $(STAMP) ## Run the fault injection tests: crashes, power loss, partitions (needs root; TESTS=paths selects some)
	$(PYTEST) -n 2 --dist loadfile -m "faults and not (extended or interop)" $(or $(TESTS),tests/system/faults)

soak: $(STAMP) ## Inject random faults under load, and report the failed lookups (MINUTES=30; SEED=… repeats a run; needs root)
	PYTHONPATH=tests:examples $(BIN)/python -m system.faults.availability.soak $(if $(MINUTES),--minutes $(MINUTES)) $(if $(SEED),--seed $(SEED))

interop-tools: $(STAMP)
	bash scripts/install_interop_tools.sh

# Root can install everything on Debian, so there a missing prerequisite fails its test.
NO_SKIPS = $(shell [ "$$(id -u)" = 0 ] && command -v apt-get >/dev/null && echo CI=true)

test-interop: interop-tools ## Install Keycloak, Chromium, Docker, Kubernetes, databases and other third-party tools, and test against them
	$(NO_SKIPS) $(PYTEST) -m interop

# Property tests try 250 examples instead of 15, so they need a longer timeout.
test-all: interop-tools ## Run every test, with a random seed and more examples; takes hours (SEED=… repeats a run)
	@seed=$(or $(SEED),$$((RANDOM * 32768 + RANDOM))); \
	echo "seed $$seed: make test-all SEED=$$seed repeats this run"; \
	$(PYTEST) $(PARALLEL) --dist loadfile -m "not faults" --timeout=1800 --hypothesis-profile=thorough --hypothesis-seed=$$seed; \
	PYTHONPATH=tests $(BIN)/python -m simulation.replicas $$seed $(or $(RUNS),500); \
	$(PYTEST) -m faults tests/system/faults

fuzz: $(STAMP) ## Fuzz the peer protocol (SECONDS=60; CORPUS=directory saves the corpus)
	PYTHONPATH=tests $(BIN)/python -m conformance.fuzz.peers -max_total_time=$(or $(SECONDS),60) -artifact_prefix=$(or $(CORPUS),/tmp)/ $(CORPUS)

mutants: $(STAMP) ## Run mutation tests on the consensus package (PATTERN="consensus.log*")
	WORKERS=$(WORKERS) bash scripts/run_mutation_tests.sh $(PATTERN)

bench: $(STAMP) ## Benchmark a local cluster (AGAINST=commit, QUICK=1, WORKLOAD=ageing, ROW=expiry, OTHER_SHAPE=1, SCENARIO=frozen-node, JSON=file, PROFILE=directory, FLAMES=directory)
ifdef AGAINST
	PYTHONPATH=tests:examples $(BIN)/python -m benchmarks.compare '$(AGAINST)' $(addprefix --workload=,$(WORKLOAD)) $(if $(ROUNDS),--rounds $(ROUNDS)) $(if $(JSON),--json $(JSON))
else
	PYTHONPATH=tests:examples $(BIN)/python -m benchmarks $(if $(QUICK),--quick) $(if $(WORKLOAD),--workload $(WORKLOAD)) $(addprefix --row=,$(ROW)) $(if $(OTHER_SHAPE),--other-shape) $(addprefix --scenario=,$(SCENARIO)) $(if $(JSON),--json $(JSON)) $(if $(PROFILE),--profile $(PROFILE)) $(if $(FLAMES),--flames $(FLAMES))
endif

leader-loss: $(STAMP) ## Measure failover time after kill -9 of the leader, and that of etcd if installed (KILLS=50)
	PYTHONPATH=tests:examples $(BIN)/python -m benchmarks.leader_loss --kills $(or $(KILLS),50)

docs: $(STAMP) ## Regenerate the reference pages and build the site in site/ (CHECK=1 fails on stale pages instead)
	PYTHONPATH=tests:client:examples $(BIN)/python -m docs.generate $(if $(CHECK),--check)
	$(BIN)/zensical build --clean --strict

screenshots: $(STAMP) ## Regenerate the screenshots in docs/images, in 20 minutes; PARTS=console, town or readme
	PYTHONPATH=tests:client:examples $(BIN)/python -m system.browser.screenshots $(PARTS)

messages: $(STAMP) ## Extract translatable messages into common/locale
	$(BIN)/python -m node.web.console.message_extraction

release: ## Build the packages, documentation, SBOM and checksums of the last commit in dist/
	@python="$$(bash scripts/find_python.sh)" && "$$python" scripts/release.py build

advisories: ## Check the locked dependencies for known vulnerabilities (needs the internet)
	@python="$$(bash scripts/find_python.sh)" && "$$python" scripts/release.py advisories

lock: ## Regenerate the lock files from pyproject.toml (UPGRADE=1 upgrades to the newest versions)
	@bash scripts/update_lock_files.sh

fmt: $(STAMP) ## Format the code
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .

clean: ## Remove .venv, downloaded interpreters, the built site and tool caches
	rm -rf $(VENV) .pythons site .cache .mypy_cache .ruff_cache .pytest_cache .hypothesis .coverage .import_linter_cache
