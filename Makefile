# The verbs of this repository. They do the same here and in CI.

MAKEFLAGS += --no-print-directory

CARGO ?= cargo
HTTP ?= 127.0.0.1:7600
DATA ?= ratequeue-data
CONFIG ?= cluster-configs/one-region.toml

.PHONY: help setup setup-test setup-sdk run cluster check inspections test program from-outside venv static-program page packages test-programs fuzzers examples faults patient readme full-disk kills fuzz members chaos chaos-night sim sim-night sdk dashboard screenshots dist lint fix golden bench bench-full

help: ## Shows the verbs
	@grep -E '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/^([a-z-]+):.*## /\1\t/' | expand -t 14

setup: ## Makes sure that what a build needs is there
	@scripts/setup.sh build

setup-test: ## Makes sure that what the tests need is there
	@scripts/setup.sh test

setup-sdk: ## Makes sure that what the Python package needs is there
	@scripts/setup.sh sdk

run: setup ## Builds and starts one node on HTTP=127.0.0.1:7600 with its state in DATA=ratequeue-data
	@$(CARGO) build --release --locked
	@exec target/release/ratequeue dev --http $(HTTP) --data $(DATA)

cluster: setup ## Builds and starts three nodes on this machine: CONFIG=cluster-configs/one-region.toml
	@scripts/local-cluster.sh $(CONFIG)

lint: setup-test ## The part of check that takes seconds: format, layering, rooms, prose, links, mutants, manifests
	$(CARGO) fmt --all --check
	scripts/check/layering.sh
	scripts/check/rooms.sh
	scripts/check/circles.py
	scripts/check/prose.py
	scripts/check/links.py
	scripts/check/mutants.sh
	scripts/check/deploy.py

# What is compiled for the tests is linted, and documented, on the way.
check: export RUSTC_WORKSPACE_WRAPPER = $(CURDIR)/scripts/check/rustc.sh
check: export RUSTDOC = $(CURDIR)/scripts/check/rustdoc.sh
# What would make a second build fast costs the first one minutes and gigabytes.
check: export CARGO_INCREMENTAL = 0
check: lint ## Writes nothing: lints, generated files, docs, the page, tests
	scripts/meanwhile.sh inspections $(MAKE) program
	$(MAKE) test

inspections:
	scripts/check/deny.sh
	scripts/check/prometheus.py
	dashboard/check.sh

test: program ## Runs every test, those of the Python package too
	scripts/meanwhile.sh test-programs $(MAKE) from-outside
	scripts/test.sh fuzzers examples patient
	$(MAKE) --jobs 2 --output-sync page packages

program: setup-test
	$(CARGO) build --workspace --locked

# What needs nothing but the program. The callers of chaos come by the clock, however slow its nodes are: so one thing runs beside it, not all.
from-outside:
	$(MAKE) --jobs 2 --output-sync faults full-disk readme kills venv
	sdk/python/check.sh

venv:
	sdk/python/install.sh

# It takes the place of the program: nobody may copy that meanwhile.
static-program:
	scripts/dist/program.sh --quick

page: static-program
	dashboard/e2e.sh

packages: static-program
	scripts/dist/build.sh --quick
	scripts/dist/check.sh

test-programs:
	$(CARGO) build --workspace --all-targets --locked

fuzzers:
	scripts/fuzz.sh 0

examples:
	$(CARGO) test --workspace --locked --doc --quiet

# These wait for half of their time.
faults:
	scripts/chaos/run --short --seed 1 --seconds 12 --binary target/debug/ratequeue

readme:
	scripts/readme.py

full-disk:
	scripts/full-disk.sh

kills:
	scripts/members/kill.py --points 24 --seed 1

# What gives the same however slow the machine is: it takes what the others leave.
patient:
	scripts/chaos/checker/selftest.py
	scripts/fuzz.sh 3
	scripts/sim/selftest.py
	scripts/sim/run --binary target/debug/ratequeue
	scripts/sim/run --scenario steps --seeds 1 --twice --binary target/debug/ratequeue

fuzz: setup-test ## Feeds every decoder of outside bytes with what a fuzzer makes up, each for SECONDS=600
	scripts/fuzz.sh $(or $(SECONDS),600)

members: setup-test ## Kills at every step of changes of members, and while regions come and go; an hour and more
	$(CARGO) build --locked
	scripts/members/kill.py
	scripts/members/grow.py

chaos: setup-test ## Clusters of release binaries under faults, judged by a checker: SEED=n; three minutes
	$(CARGO) build --release --locked
	scripts/chaos/run --short $(if $(SEED),--seed $(SEED)) --seconds 15

chaos-night: setup-test ## The same with every scenario, again and again, for MINUTES=60
	$(CARGO) build --release --locked
	scripts/powercut.sh 3
	scripts/chaos/run $(if $(SEED),--seed $(SEED)) --seconds 30 --minutes $(or $(MINUTES),60)

sim: setup-test ## Plays SEEDS=200 runs of whole clusters on a simulated machine, where a seed decides all: some minutes
	$(CARGO) build --release --locked
	scripts/sim/run --seeds $(or $(SEEDS),200) --seed $(or $(SEED),1)

sim-night: setup-test ## The same with new seeds for MINUTES=480
	$(CARGO) build --release --locked
	scripts/sim/run --steer --minutes $(or $(MINUTES),480) --seed $(or $(SEED),1)

sdk: setup-sdk ## Checks the Python package against real nodes
	$(CARGO) build --locked
	sdk/python/check.sh

dashboard: setup-test ## Builds the page into dashboard/dist, which is committed, and drives it in a browser
	cd dashboard && ./install.sh && npm run --silent fix && npm run --silent build -- --logLevel warn
	$(CARGO) build --locked
	dashboard/check.sh
	dashboard/e2e.sh

dist: setup-test ## Makes and tests what is released, in target/dist: a static program, a Debian package, an image
	scripts/dist/build.sh
	scripts/dist/check.sh

screenshots: setup-test ## Takes the pictures of docs/images
	$(CARGO) build --locked
	dashboard/e2e.sh -c screenshots.config.ts

fix: ## Formats, and regenerates what is generated
	$(CARGO) fmt --all
	$(CARGO) run --quiet -- openapi > docs/openapi.json
	UPDATE_GOLDENFILES=1 $(CARGO) test --quiet --lib the_page_of_the_metrics

golden: ## Runs the golden scripts and rewrites what they expect
	UPDATE_GOLDENFILES=1 $(CARGO) test -p ratequeue-limiter --test golden

bench: ## Measures every target of speed and memory with a release build; five to seven minutes, once that is built
	$(CARGO) build --release --locked
	scripts/bench/run.sh --binary target/release/ratequeue --only batch null 'three nodes' etcd --connections 1 64 --rounds 6 --seconds 2

bench-full: ## The same with what is released, every kind of call, and Redis, into docs/benchmarks.md; half an hour and more
	program=$$(scripts/dist/program.sh) && scripts/bench/run.sh --binary "$$program" --write docs/benchmarks.md
