#!/usr/bin/env bash
# Packs a macOS binary as the wheel ratequeue_server, in target/dist/macos:
#
#   MACOSX_DEPLOYMENT_TARGET=11.0 scripts/dist/macos-wheel.sh aarch64-apple-darwin BINARY
#
# The variable must have the value with which the binary was built. macOS has Bash 3.2 and BSD tools.
set -euo pipefail
cd "$(dirname "$0")/../.."
umask 022

target=${1:?usage: scripts/dist/macos-wheel.sh TARGET BINARY} binary=${2:?the binary is missing}
oldest=${MACOSX_DEPLOYMENT_TARGET:?set it to the oldest supported macOS, such as 11.0}
case $target in
  aarch64-apple-darwin) machine=arm64 ;;
  x86_64-apple-darwin) machine=x86_64 ;;
  *) echo "macos-wheel.sh: expected aarch64-apple-darwin or x86_64-apple-darwin, not $target" >&2; exit 2 ;;
esac

root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
version=$("$binary" --version | cut -d ' ' -f 2)
scripts=$root/ratequeue_server-$version.data/scripts
info=$root/ratequeue_server-$version.dist-info
mkdir -p "$scripts" "$info/licenses" target/dist/macos

install "$binary" "$scripts/ratequeue"
cp LICENSE "$info/licenses"
scripts/dist/licences.py "$target" >"$info/licenses/THIRD-PARTY.txt"
sed "s/@VERSION@/$version/" packaging/wheel/METADATA >"$info/METADATA"
{
  grep -v '^Tag:' packaging/wheel/WHEEL
  echo "Tag: py3-none-macosx_${oldest/./_}_$machine"
} >"$info/WHEEL"

scripts/venv.sh
target/tools/python/bin/python -m wheel pack --dest-dir target/dist/macos "$root"
