# Runs `make test-release` for a change to the files that decide what a package contains.
name: packaging

on:
  pull_request:
    paths:
      - deploy/Containerfile
      - packaging/**
      - scripts/dist/**
      - sdk/python/pyproject.toml
      - sdk/typescript/build.mjs
      - sdk/typescript/generate-types.mjs
      - sdk/typescript/package.json
      - sdk/typescript/test/package/**
      - sdk/typescript/test/runtimes/**

permissions:
  contents: read

jobs:
  test-release:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: sudo --preserve-env env "PATH=$PATH" make test-release
