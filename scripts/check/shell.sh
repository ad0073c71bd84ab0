#!/usr/bin/env bash
# Runs shellcheck on every shell script that scripts/check/unchecked-shell.txt does not list.
set -euo pipefail
cd "$(dirname "$0")/../.."

{
  git ls-files --cached --others --exclude-standard '*.sh'
  git grep --untracked -nE '^#!.*[/ ](ba)?sh$' | sed -n 's/:1:#!.*//p'
} | sort -u | grep -vxFf scripts/check/unchecked-shell.txt | xargs -d '\n' shellcheck --external-sources
