# Builds the server's wheels for macOS, which is a platform for development, and tests them briefly.
name: macos

on:
  push:
    branches: ["**"]
  pull_request:
  workflow_call:
    inputs:
      profile:
        description: The cargo profile
        type: string
        required: true

permissions:
  contents: read

jobs:
  wheel:
    strategy:
      fail-fast: false
      matrix:
        include:
          - { target: aarch64-apple-darwin, runner: macos-15 }
          - { target: x86_64-apple-darwin, runner: macos-15-intel }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    env:
      MACOSX_DEPLOYMENT_TARGET: "11.0"
      PROFILE: ${{ inputs.profile || 'quick' }}
      TARGET: ${{ matrix.target }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-python@v5
        with:
          python-version: "3.11"
      - name: Build
        run: |
          cargo build --locked --profile "$PROFILE" --bin ratequeue
          strip "target/$PROFILE/ratequeue"
          scripts/dist/macos-wheel.sh "$TARGET" "target/$PROFILE/ratequeue"
      - name: Run the installed server and proxy against the Python and TypeScript clients
        run: |
          python -m venv target/installed
          target/installed/bin/pip install target/dist/macos/*.whl
          RATEQUEUE_BIN=$PWD/target/installed/bin/ratequeue sdk/conformance/check.sh test cases/test_wire.py
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.target }}
          path: target/dist/macos
