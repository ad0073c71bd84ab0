#!/usr/bin/env bash
# Installs scripts/requirements.txt into target/tools/python, unless that is up to date.
set -euo pipefail
cd "$(dirname "$0")/.."

venv=target/tools/python
cmp -s scripts/requirements.txt $venv/installed && exit
rm -rf $venv
"${PYTHON:-python3}" -m venv $venv
$venv/bin/python -m pip install --quiet --disable-pip-version-check -r scripts/requirements.txt
cp scripts/requirements.txt $venv/installed
