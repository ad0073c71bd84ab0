#!/usr/bin/env bash
# Checks, without building, that every mutant patch applies and names its checks.
exec "$(dirname "$0")/../chaos/mutants" --check
