#!/usr/bin/env bash
# Tests the Helm chart against a real Kubernetes control plane: tests/kubernetes/run.sh [PYTEST ARGUMENTS]
#
# Needs root and micromamba. The tests run in their own network, mount and PID namespaces, so they
# reach no other cluster and leave no process behind.
set -euo pipefail
cd "$(dirname "$0")/../.."

previous=$(cat tests/compat/releases/previous-commit)
packages=(kubernetes-server=1.34 kubernetes-client=1.34 "kubernetes-helm=${HELM_VERSION:-3.19}" etcd)
tools=$PWD/target/tools/kubernetes

[ "$(id -u)" = 0 ] || { echo "kubernetes: needs root, for namespaces" >&2; exit 1; }
if ! grep -qsxF "${packages[*]}" "$tools/installed"; then
  command -v micromamba >/dev/null || { echo "kubernetes: install micromamba" >&2; exit 1; }
  rm -rf "$tools"
  micromamba create --yes --quiet --prefix "$tools" --override-channels --channel conda-forge "${packages[@]}" >/dev/null
  echo "${packages[*]}" >"$tools/installed"
fi
scripts/venv.sh

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/previous" "$work/current"
git archive "$previous" deploy | tar -x -C "$work/previous"
binary=$(cd scripts/members && python3 -B -c "import upgrade; print(upgrade.build('$previous'))" | tail -n 1)
cp "$binary" "$work/previous/ratequeue"
cp -r deploy "$work/current"
cp "${RATEQUEUE_BIN:-target/debug/ratequeue}" "$work/current/ratequeue"

env -i "PATH=$tools/bin:$work/current:/usr/sbin:/usr/bin:/sbin:/bin" "HOME=$work" "RELEASES=$work" \
  unshare --net --mount --pid --fork --kill-child --mount-proc \
  target/tools/python/bin/python -B -m pytest -q -p no:cacheprovider tests/kubernetes "$@"
