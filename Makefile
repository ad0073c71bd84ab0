# `make help` lists the common targets, and `make help-all` all of them. They do the same locally and in CI.

MAKEFLAGS += --no-print-directory

CARGO ?= cargo
HTTP ?= 127.0.0.1:7600
DATA ?= ratequeue-data
CONFIG ?= cluster-configs/one-region.toml

PYTEST = target/tools/python/bin/python -B -m pytest -q -p no:cacheprovider
PYTEST_SDK = RATEQUEUE_BIN=$${RATEQUEUE_BIN:-target/debug/ratequeue} sdk/python/.venv/bin/python -B -m pytest -q -p no:cacheprovider
PYTEST_DOCS = $(PYTEST_SDK) tests/docs
PYTEST_BILLING = $(PYTEST_SDK) -rP tests/billing

.PHONY: $(shell sed -nE 's/^([a-z-]+):.*/\1/p' Makefile)

##@ Build and run

COMMON = run demo cluster release-build lint test check fix dashboard bench dist help-all

help: ## List the common targets
	@for target in $(COMMON); do sed -nE "s/^($$target):.*## /  \1\t/p" $(MAKEFILE_LIST); done | expand -t 18

help-all: ## List all targets, including the stages of CI, the nightly suites and the benchmarks
	@sed -nE -e 's/^([a-z-]+):.*## /  \1\t/p' -e 's/^##@ /\n/p' $(MAKEFILE_LIST) | expand -t 25

setup: ## Check the prerequisites of a build
	@scripts/setup.sh build

setup-test: ## Check the prerequisites of test
	@scripts/setup.sh test

setup-lint: ## Check the prerequisites of lint
	@scripts/setup.sh lint

setup-system: ## Install the prerequisites of test-system (needs root)
	@scripts/setup.sh system

install-tests: setup-test ## Install the Python and npm packages of the tests, inside the checkout
	scripts/venv.sh
	sdk/python/install.sh
	sdk/typescript/check.sh build
	dashboard/install.sh

run: setup ## Build and start one node: HTTP=127.0.0.1:7600 DATA=ratequeue-data
	@scripts/build.sh
	@exec target/quick/ratequeue dev --http $(HTTP) --data $(DATA)

demo: setup ## Build and start three temporary regions with simulated tenants: HTTP=127.0.0.1:7600
	@scripts/build.sh
	@exec target/quick/ratequeue cluster demo --http $(HTTP)

cluster: setup ## Build and start three local nodes: CONFIG=cluster-configs/one-region.toml
	@scripts/local-cluster.sh $(CONFIG)

debug-build: setup-test ## Build the server that the tests use, as target/debug/ratequeue
	$(CARGO) build --workspace --locked

release-build: setup ## Build target/release/ratequeue, for production and for measurements
	$(CARGO) build --release --locked

##@ Tier 1: no privileges or system packages. The parts of `test` need `debug-build` first

lint: lint-sources lint-clippy ## Run the formatters, linters and type checkers, and check imports, links and mutants

# Compiles nothing, so CI runs it beside the build.
lint-sources: setup-lint ## Run the linters that compile nothing
	$(CARGO) fmt --all --check
	scripts/check/layering.sh
	scripts/check/modules.sh
	scripts/check/circles.py
	scripts/check/links.py
	scripts/check/names.py
	scripts/check/mutants.sh
	scripts/check/shell.sh
	scripts/check/python.sh
	cc -fsyntax-only -Wall -Wextra -Werror scripts/sim/machine/*.c
	sdk/python/check.sh lint
	sdk/typescript/check.sh lint
	dashboard/check.sh lint

lint-clippy: setup ## Run clippy
	$(CARGO) clippy --workspace --all-targets --locked -- -D warnings

test: setup-test ## Run the quick Rust, client and compatibility tests, side by side
	+@scripts/quick-tests.sh

test-rust-build: ## Compile the quick Rust tests
	scripts/test.sh quick build

test-rust: ## Run the quick Rust tests and the doctests
	scripts/test.sh quick
	$(CARGO) test --workspace --locked --doc --quiet

test-python: ## Run the Python client's quick tests
	sdk/python/check.sh test

test-typescript: ## Run the TypeScript client's quick tests
	sdk/typescript/check.sh test

test-conformance: ## Play the shared cases through the Python, TypeScript and Rust clients and the proxy
	sdk/conformance/check.sh test

test-compat: ## Open the data of each release, and compare the previous release's APIs with the current ones
	scripts/venv.sh
	$(PYTEST) tests/compat --numprocesses 6

test-dashboard: ## Run the dashboard's unit tests
	dashboard/check.sh test

test-docs: ## Run the manual's quick examples
	sdk/python/install.sh
	$(PYTEST_DOCS) -m 'not slow'

test-ci: ## Test the CI schedules, the build scripts and this list; run it after test-rust
	scripts/venv.sh
	$(PYTEST) tests/ci

##@ Tier 2: the rest of CI. The parts of `test-system` need `setup-system debug-build` first

test-system: setup-system debug-build ## Run the slow tests and those that need root, one suite at a time
	$(MAKE) --keep-going test-rust-slow-build test-rust-slow test-chaos test-sim test-billing test-browser test-readme \
	  test-python-slow test-typescript-slow test-definitions lint-extra lint-dependencies

test-core: setup ## Run the limiter's tests, with its model and simulations, and the log verifier's; needs no root
	$(CARGO) test --locked --package ratequeue-limiter
	$(CARGO) test --locked --package ratequeue-proxy --lib ::sweep::
	$(CARGO) test --locked --package ratequeue --lib verify_log

test-rust-slow-build: ## Compile all Rust tests
	scripts/test.sh system build

test-rust-slow: ## Run the slow Rust tests: clusters, crashes, the limiter's model and simulations
	scripts/test.sh system

test-chaos: ## Run three short chaos scenarios; chaos-night runs all
	scripts/chaos/run --scenario cuts --scenario power --scenario regions --seed 1 --seconds 12 --binary target/debug/ratequeue

test-definitions: ## Compare random edits of definitions with a naive model, in one short run
	scripts/venv.sh
	$(PYTEST) tests/definitions -k short

test-readme: ## Run the README, the tutorial and the manual's slow examples
	scripts/readme.py
	sdk/python/install.sh
	$(PYTEST_DOCS) -m slow

test-sim: ## Test the chaos checker, and run a few simulations and one surge
	scripts/chaos/checker/selftest.py
	cd scripts/chaos && python3 -m unittest checker.sharing.test_checks checker.budgets.test_checks checker.copies.test_checks
	scripts/sim/selftest.py
	scripts/sim/run --scenario snapshots --scenario members --scenario copies --seeds 3 --binary target/debug/ratequeue
	scripts/sim/run --scenario founding --scenario names --scenario clients --seeds 3 --binary target/debug/ratequeue
	scripts/sim/run --scenario steps --seeds 1 --twice --binary target/debug/ratequeue
	scripts/distance/sweep.py --seeds 2 --binary target/debug/ratequeue
	cd scripts && python3 -m unittest availability.test_checks availability.overload.test_checks
	sdk/python/install.sh
	scripts/availability/sweep.py --seed 2 3 48
	scripts/availability/overload/sweep.py --recovery-only --model post --event surge --factor 2 --nodes 1 --resource regional \
	  --client blocking --instances 1 --call try_acquire --outage deny

lint-dependencies: ## Check the licenses and sources of the dependencies
	scripts/check/deny.sh

lint-extra: ## Check the alert rules, manifests and workflows
	scripts/check/prometheus.py
	scripts/check/deploy.py
	scripts/check/workflows.sh

test-python-slow: ## Run the Python client's slow tests, and the slow shared cases
	sdk/python/check.sh slow
	sdk/conformance/check.sh slow

test-typescript-slow: ## Run the TypeScript client's slow tests
	sdk/typescript/check.sh slow

test-billing: ## Compare the bill with a provider's ledger: each kind of request, and one short run of faults
	sdk/python/install.sh
	$(PYTEST_BILLING) -k short

test-browser: ## Test the dashboard in Chromium; test-release adds the long tests
	dashboard/e2e.sh --grep-invert @nightly

check: ## Run what CI runs: lint, test and test-system, overlapped (needs root)
	.ci/run

##@ Tier 3: nightly, and before a release

# .github/workflows/nightly.yml runs each of these targets as a job.
NIGHTLY = test-release test-clocks lint-docs test-install test-order test-frameworks test-differential test-workerd test-wan test-upgrade test-previous test-kubernetes test-monitoring test-pace test-distance test-availability test-overload aging billing definitions sim fuzz members chaos-night mutants

nightly: setup-system ## Run the long suites: release, upgrade, simulation, fuzzing, membership, chaos, mutants (hours)
	$(MAKE) --keep-going $(NIGHTLY)

# For nightly.yml.
nightly-targets:
	@echo $(NIGHTLY)

test-release: setup-system debug-build ## Test the packages and the npm tarball, and run the long tests that CI leaves out
	$(MAKE) test-long
	sdk/typescript/check.sh package
	dashboard/e2e.sh --grep @nightly
	$(MAKE) test-packages
	RATEQUEUE_BINARY=$(CURDIR)/target/dist/image/ratequeue dashboard/e2e.sh

test-long: ## Run the Rust and Python tests that CI leaves out
	scripts/test.sh nightly
	sdk/python/check.sh nightly

test-packages: debug-build ## Build and test the tarball, image, Debian package and wheels, also with an empty Cargo cache
	scripts/dist/build.sh --quick
	scripts/dist/check.sh
	scripts/dist/check-wheels.sh
	scripts/dist/check-empty-cache.sh

CLOCK_SUITES = test-rust test-rust-slow test-python test-python-slow test-typescript test-typescript-slow test-docs \
  test-conformance test-readme test-definitions test-long

test-clocks: setup-system debug-build ## Run the simulated tests with a new seed or SEED=n, and then on the real clock
	status=0; for setting in SEED=$(or $(SEED),$$(date +%s)) CLOCK=real; do \
	  env RATEQUEUE_TEST_$$setting $(MAKE) --keep-going $(CLOCK_SUITES) || status=1; \
	done; exit $$status

lint-docs: ## Check the links in the Rust documentation
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --workspace --locked --no-deps --document-private-items

test-install: ## Install the server and the Python client from git
	scripts/dist/check-git-install.sh

test-order: debug-build ## Run the Python, TypeScript and shared tests in reverse, and shuffled by a new seed or by SEED=n
	seed=$(or $(SEED),$$(date +%s)); for order in reverse $$seed; do for client in python typescript conformance; do \
	  sdk/$$client/check.sh order $$order || { echo "To repeat: sdk/$$client/check.sh order $$order"; exit 1; }; \
	done; done

test-frameworks: debug-build ## Test each provider SDK through each client, fallbacks in an outage, and frameworks such as LangChain
	sdk/python/check.sh frameworks

test-differential: debug-build ## Compare programs with and without install(), on old and new libraries
	sdk/python/check.sh differential
	sdk/typescript/check.sh versions

test-workerd: debug-build ## Test the npm tarball in the runtime of Cloudflare Workers
	sdk/typescript/check.sh workerd

test-wan: debug-build ## Run the operator's commands with TLS and keys across distant regions (needs root)
	sdk/python/install.sh
	sdk/python/.venv/bin/python -B -m pytest -q -rP -p no:cacheprovider tests/wan

PREVIOUS = $(shell cat tests/compat/releases/previous-commit)

test-upgrade: debug-build ## Upgrade a cluster of the previous release under load, and roll it back
	scripts/members/upgrade.py --from $(PREVIOUS)

test-previous: debug-build ## Run the examples of the previous release's manual, and its clients
	sdk/python/install.sh
	sdk/typescript/check.sh prepare
	$(PYTEST_SDK) -o 'pythonpath=../../sdk/python/examples ../testnet' tests/compat/previous_clients.py
	tests/compat/previous_manual.py

test-kubernetes: debug-build ## Install, upgrade, scale and restore the Helm chart on a real control plane (needs root)
	tests/kubernetes/run.sh

test-monitoring: debug-build ## Test the alerts and panels with Prometheus
	scripts/setup.sh monitoring
	sdk/python/install.sh
	sdk/python/.venv/bin/python -B -m pytest -q -p no:cacheprovider tests/monitoring

test-pace: setup-test ## Run the pace beside no limiter, against SEEDS=500 simulated providers and workloads
	RATEQUEUE_PACE_SEED=$(or $(SEED),10000) RATEQUEUE_PACE_SEEDS=$(or $(SEEDS),500) $(CARGO) test --workspace --locked --test simulations --lib ::sweep:: -- --show-output

test-distance: debug-build ## Run SEEDS=200 simulated workloads across distant regions, beside their round trips
	scripts/distance/sweep.py --seed $(or $(SEED),10000) --seeds $(or $(SEEDS),200) --binary target/debug/ratequeue

# Builds the previous release, as test-upgrade does, and prints the path of its binary.
BASELINE = PYTHONPATH=scripts/members python3 -B -c 'import upgrade; print(upgrade.build("$(PREVIOUS)"))' | tail -n 1

# The five real seeds are one of each row. They use the debug build, so that the baseline needs as much CPU time.
test-availability: debug-build release-build ## Simulate SEEDS=100 lasting faults, and run five on real processes (needs root)
	sdk/python/install.sh
	baseline=$$($(BASELINE)); status=0; \
	  scripts/availability/sweep.py --seed $(or $(SEED),10000) --seeds $(or $(SEEDS),100) --binary target/release/ratequeue --baseline "$$baseline" || status=1; \
	  scripts/availability/sweep.py --real --seed 8 2 3 14 5 --baseline "$$baseline" && exit $$status

test-overload: debug-build ## Take slowed nodes above their capacity and back, with every client: SEEDS=40
	sdk/python/install.sh
	sdk/typescript/check.sh prepare
	scripts/availability/overload/sweep.py --seed $(or $(SEED),10000) --seeds $(or $(SEEDS),40) $(if $(JOBS),--jobs $(JOBS))

aging: release-build ## Take a node through 900 simulated days, and check that nothing keeps growing
	scripts/venv.sh
	RATEQUEUE_BIN=target/release/ratequeue $(PYTEST) -rP tests/aging

billing: debug-build ## Compare the bill with a provider's ledger, in bursts and under every ending and fault: SEEDS=20 (needs root)
	sdk/python/install.sh
	sdk/typescript/check.sh build
	RATEQUEUE_BILLING_SEED=$(or $(SEED),1) RATEQUEUE_BILLING_SEEDS=$(or $(SEEDS),20) $(PYTEST_BILLING) -k long --numprocesses 3

definitions: debug-build ## Compare random edits of definitions with a naive model: SEEDS=200
	scripts/venv.sh
	RATEQUEUE_DEFINITIONS_SEED=$(or $(SEED),1) RATEQUEUE_DEFINITIONS_SEEDS=$(or $(SEEDS),200) $(PYTEST) tests/definitions -k long

mutants: setup-system ## Check that the tests catch each deliberate bug
	scripts/chaos/mutants --all

fuzz: setup-test ## Fuzz every decoder of outside input, each for SECONDS=600
	scripts/fuzz.sh $(or $(SECONDS),600)

members: debug-build ## Kill nodes at every step of membership changes (over an hour)
	scripts/members/kill.py
	scripts/members/grow.py
	scripts/members/restore.py

chaos: setup-system release-build ## Run clusters under faults and check their histories: SEED=n
	scripts/chaos/run --short $(if $(SEED),--seed $(SEED)) --seconds 15

chaos-night: setup-system release-build ## Repeat every chaos scenario for MINUTES=60
	scripts/powercut.sh 3
	scripts/chaos/run $(if $(SEED),--seed $(SEED)) --seconds 30 --minutes $(or $(MINUTES),60)

sim: setup-test release-build ## Run deterministic simulations of whole clusters: about 200, or SEEDS=n
	scripts/sim/run $(if $(SEEDS),--seeds $(SEEDS),--all-pairs) --seed $(or $(SEED),1)

sim-night: setup-test release-build ## Simulate new seeds for MINUTES=480
	scripts/sim/run --steer --minutes $(or $(MINUTES),480) --seed $(or $(SEED),1)

##@ Single components, generated files and benchmarks

sdk: debug-build ## Lint and test the Python package against real nodes
	sdk/python/check.sh

dashboard: ## Rebuild dashboard/dist, which is committed, and test it in a browser
	@scripts/setup.sh browser
	cd dashboard && ./install.sh && npm run --silent fix && npm run --silent build -- --logLevel warn
	$(CARGO) build --locked
	dashboard/check.sh
	dashboard/e2e.sh

screenshots: debug-build ## Retake the screenshots in docs/images
	dashboard/e2e.sh -c screenshots.config.ts

dist: setup-system ## Build and test the release files in target/dist: tarball, Debian package, wheels
	scripts/dist/build.sh
	scripts/dist/check.sh
	scripts/dist/check-wheels.sh

fix: ## Format the code and regenerate the OpenAPI document and the command, Python and metrics references
	$(CARGO) fmt --all
	scripts/check/python.sh --fix
	$(CARGO) run --quiet -- openapi > docs/openapi.json
	scripts/cli_reference.py target/debug/ratequeue > docs/reference/cli.md
	sdk/python/install.sh
	sdk/python/.venv/bin/python scripts/python_reference.py > docs/reference/python.md
	UPDATE_GOLDENFILES=1 $(CARGO) test --quiet --lib telemetry::metrics

golden: ## Rewrite the expected output of the golden scripts
	UPDATE_GOLDENFILES=1 $(CARGO) test -p ratequeue-limiter --test rules golden::

bench: release-build ## Compare with Redis and a null server, time the clients, and check the targets (about half an hour)
	scripts/setup.sh bench
	scripts/bench/compare.py --binary target/release/ratequeue
	scripts/bench/callers.py --binary target/release/ratequeue
	scripts/bench/sdk_calls.py --binary target/release/ratequeue $(if $(SEED),--seed $(SEED))
	scripts/bench/tenants.py --binary target/release/ratequeue

bench-providers: release-build ## Run provider workloads with and without RateQueue: ROWS='nginx*' (about eleven minutes)
	scripts/setup.sh providers
	set -f; RATEQUEUE_BIN=target/release/ratequeue sdk/python/bench/providers/run.sh $(ROWS)

bench-etcd: release-build ## Compare with etcd, and measure failover and idle cost (about six minutes)
	scripts/setup.sh bench
	scripts/bench/compare.py --binary target/release/ratequeue --only speed --etcd
	python3 scripts/bench/promises.py --binary target/release/ratequeue

bench-copies: release-build ## Compare a regional budget with regional copies in three regions (needs root, about ten minutes)
	scripts/bench/regional_copies.py --binary target/release/ratequeue $(if $(TENANTS),--tenants $(TENANTS))

bench-history: release-build ## Measure the disk, memory and chart times of 1,000 busy resources over 30 days
	scripts/bench/time_series.py --binary target/release/ratequeue -- $(CARGO) test --locked -p ratequeue --lib --

bench-storage: release-build ## Time acquires while a checkpoint is rewritten, and size 1,000 and 100,000 tenants
	scripts/bench/rewrite.py --binary target/release/ratequeue
	RATEQUEUE_BIN=target/release/ratequeue PYTHONPATH=tests/testnet python3 -B tests/aging/sizes.py 1000 100000

bench-full: release-build ## Compare the release build and the binary of `make dist` with Redis and etcd (about an hour)
	scripts/setup.sh bench
	program=$$(scripts/dist/program.sh) && \
	  scripts/bench/compare.py --binary target/release/ratequeue --packaged "$$program" --etcd --rounds 5
