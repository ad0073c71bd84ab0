#!/usr/bin/env bash
# Makes .venv, with what check.sh needs. Needs PyPI when that is not up to date.
set -euo pipefail
cd "$(dirname "$0")"

# What is installed is remembered, so that a second run needs no network.
wanted=$(cat pyproject.toml constraints.txt)
if [ "$wanted" != "$(cat .venv/installed 2>/dev/null)" ]; then
  rm -rf .venv
  "${PYTHON:-python3}" -m venv .venv
  pip=(.venv/bin/python -m pip install --quiet --disable-pip-version-check -c constraints.txt)
  "${pip[@]}" uv
  # Faster than pip, which knows more ways to the packages. With bytecode: where Python may write none, every process would compile its imports.
  VIRTUAL_ENV=$PWD/.venv .venv/bin/uv pip install --quiet --compile-bytecode -c constraints.txt -e '.[test]' || "${pip[@]}" -e '.[test]'
  printf '%s\n' "$wanted" >.venv/installed
fi
