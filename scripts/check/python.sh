#!/usr/bin/env bash
# Lints the Python outside sdk/python, and type-checks all of it but the tests.
# With --fix it formats the files instead.
set -euo pipefail
cd "$(dirname "$0")/../.."

scripts/venv.sh
bin=target/tools/python/bin
mapfile -t files < <(
  {
    git ls-files --cached --others --exclude-standard '*.py'
    git grep --untracked -lE '^#!/usr/bin/env python3$' -- ':!*.md' ':!*.rs' ':!*.sh'
  } | sort -u | grep -v '^sdk/python/' | grep -vxFf scripts/check/unchecked-python.txt
)
ruff=("$bin/ruff" --config scripts/check/ruff.toml)

if [ "${1:-}" = --fix ]; then
  "${ruff[@]}" check --quiet --no-cache --fix-only "${files[@]}"
  exec "${ruff[@]}" format --quiet --no-cache "${files[@]}"
fi
"${ruff[@]}" format --quiet --no-cache --check "${files[@]}"
"${ruff[@]}" check --quiet --no-cache "${files[@]}"
mapfile -t sources < <(printf '%s\n' "${files[@]}" | grep -vE '(^|/)(test_[^/]*|conftest)\.py$')
# Imports of the unchecked files are treated as Any.
"$bin/mypy" --strict --cache-dir target/tools/mypy --scripts-are-modules \
  --follow-imports silent --ignore-missing-imports --allow-untyped-calls "${sources[@]}"
