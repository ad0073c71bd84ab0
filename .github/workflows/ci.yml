# Runs .ci/run for every push and pull request, and before a release.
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
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          # Some tests build earlier releases from their commits.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
      - uses: Swatinem/rust-cache@v2
      - run: sudo --preserve-env env "PATH=$PATH" .ci/run
      - name: Let the cache read what root has built
        run: sudo chown --recursive "$USER" target ~/.cargo
