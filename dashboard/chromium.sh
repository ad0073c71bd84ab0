#!/usr/bin/env bash
# Makes sure that the browser of e2e.sh is there: CHROMIUM, else the system's, which root installs.
set -euo pipefail

[ ! -x "${CHROMIUM:-/usr/bin/chromium}" ] || exit 0
if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null; then
  echo "chromium is missing: install the package chromium (apt-get install chromium), or set CHROMIUM" >&2
  exit 1
fi
echo "installing chromium" >&2
apt-get install -y -qq chromium >/dev/null 2>&1 || { apt-get update -qq && apt-get install -y -qq chromium >/dev/null; }
