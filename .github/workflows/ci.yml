# Runs the checks of .ci/run as parallel jobs, for every push and pull request, and before a release.
# `make test-ci` fails if the jobs together run more or less than .ci/run does.
name: ci

on:
  push:
    branches: ["**"]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  check:
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: lint
            targets: lint lint-extra lint-dependencies
          - name: rust
            targets: debug-build test-rust-build test-rust test-rust-slow-build test-rust-slow test-ci
          - name: clients
            targets: >-
              debug-build install-tests test-python test-python-slow test-typescript test-typescript-slow
              test-conformance test-compat test-docs test-readme test-billing test-definitions
          - name: system
            targets: debug-build test-chaos test-sim test-dashboard test-browser
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
        with:
          # Some tests build earlier releases from their commits.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
      - uses: Swatinem/rust-cache@v2
        with:
          # Clippy checks the libraries. The other jobs build the same ones, and share a cache.
          shared-key: ${{ matrix.name == 'lint' && 'lint' || 'build' }}
          save-if: ${{ matrix.name == 'lint' || matrix.name == 'rust' }}
      - env:
          TARGETS: ${{ matrix.targets }}
        run: |
          read -ra targets <<< "$TARGETS"
          sudo --preserve-env env "PATH=$PATH" make --keep-going setup-system "${targets[@]}"
      - name: Let the cache read what root has built
        run: sudo chown --recursive "$USER" target ~/.cargo
