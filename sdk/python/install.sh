#!/usr/bin/env bash
# Creates .venv with the dependencies of check.sh. Needs PyPI when it is out of date.
set -euo pipefail
cd "$(dirname "$0")"

# The installed requirements are recorded, so that a second run needs no network.
wanted=$(sed '/^\[tool\./,$d' pyproject.toml; cat constraints.txt)
if [ "$wanted" != "$(cat .venv/installed 2>/dev/null)" ]; then
  rm -rf .venv
  "${PYTHON:-python3}" -m venv .venv
  # Each module is compiled once, at its first import, also with PYTHONDONTWRITEBYTECODE. Most are never imported.
  echo 'import sys; sys.dont_write_bytecode = False' >"$(echo .venv/lib/*/site-packages)/bytecode.pth"
  pip=(.venv/bin/python -m pip install --quiet --disable-pip-version-check -c constraints.txt)
  "${pip[@]}" uv
  # uv is faster, but pip supports more index configurations.
  VIRTUAL_ENV=$PWD/.venv .venv/bin/uv pip install --quiet -c constraints.txt -e '.[test]' || "${pip[@]}" -e '.[test]'
  printf '%s\n' "$wanted" >.venv/installed
fi
