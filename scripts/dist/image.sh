#!/usr/bin/env bash
# Lays out the files that deploy/Containerfile copies: scripts/dist/image.sh BINARY DIRECTORY
set -euo pipefail
cd "$(dirname "$0")/../.."
umask 022

binary=${1:?usage: scripts/dist/image.sh BINARY DIRECTORY} image=${2:?the directory is missing}
mkdir -p "$image/licences" "$image/data"
strip -o "$image/ratequeue" "$binary"
install -m 644 -t "$image/licences" LICENSE
scripts/dist/licences.py "$(uname -m)-unknown-linux-gnu" >"$image/licences/THIRD-PARTY.txt"
install -m 644 -t "$image" /etc/ssl/certs/ca-certificates.crt
