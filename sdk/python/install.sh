#!/usr/bin/env bash
# Creates .venv with the dependencies of check.sh. Needs PyPI when it is out of date.
set -euo pipefail
cd "$(dirname "$0")"

# The installed requirements are recorded, so that a second run needs no network.
wanted=$(cat pyproject.toml constraints.txt)
if [ "$wanted" != "$(cat .venv/installed 2>/dev/null)" ]; then
  rm -rf .venv
  "${PYTHON:-python3}" -m venv .venv
  pip=(.venv/bin/python -m pip install --quiet --disable-pip-version-check -c constraints.txt)
  "${pip[@]}" uv
  # uv is faster, but pip supports more index configurations. Bytecode is compiled now, in case Python may not write it later.
  VIRTUAL_ENV=$PWD/.venv .venv/bin/uv pip install --quiet --compile-bytecode -c constraints.txt -e '.[test]' || "${pip[@]}" -e '.[test]'
  printf '%s\n' "$wanted" >.venv/installed
fi
