# Runs each target of `make nightly` as a job: every night, on demand and before a release.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      targets: ${{ steps.list.outputs.targets }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - id: list
        run: echo "targets=$(make nightly-targets | jq --raw-input --compact-output 'split(" ")')" >> "$GITHUB_OUTPUT"

  suite:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        target: ${{ fromJSON(needs.list.outputs.targets) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v4
        with:
          # Some tests build earlier releases from their commits.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
      - env:
          TARGET: ${{ matrix.target }}
        run: sudo --preserve-env env "PATH=$PATH" make setup-system "$TARGET"
