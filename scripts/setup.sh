#!/usr/bin/env bash
# Checks prerequisites: scripts/setup.sh build | test | lint | system | browser | sdk | bench | providers | monitoring
# As root on Debian or Ubuntu it installs what is missing. Elsewhere it names the package and fails.
set -euo pipefail

say() { printf 'setup: %s\n' "$*" >&2; }

need_cargo() {
  command -v cargo >/dev/null || { say "cargo is missing: install Rust, see https://rustup.rs"; exit 1; }
  command -v cc >/dev/null || install cc build-essential
}

# install PROGRAM-OR-FILE PACKAGE: installs a package, if this is Debian and we are root; otherwise says what to do.
install() {
  if [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
    say "installing $2"
    apt-get install -y -qq "$2" >/dev/null 2>&1 || { apt-get update -qq && apt-get install -y -qq "$2" >/dev/null; }
  else
    say "$1 is missing: install the package $2 (apt-get install $2)"
    exit 1
  fi
}

# Keeps packages from starting their services while this script runs, unless the machine has a policy.
no_services() {
  local policy=/usr/sbin/policy-rc.d
  [ ! -e "$policy" ] && [ "$(id -u)" = 0 ] || return 0
  trap "rm -f $policy" EXIT
  printf '#!/bin/sh\nexit 101\n' >"$policy"
  chmod +x "$policy"
}

need_faketime() {
  ls /usr/lib/*/faketime/libfaketime.so.1 >/dev/null 2>&1 || install libfaketime libfaketime
}

# Network namespaces, for the tests that cut nodes off from each other.
need_ip() {
  command -v ip >/dev/null || install ip iproute2
}

# Also for the networks of tests/testnet.
need_regions() {
  PATH=$PATH:/usr/sbin:/sbin command -v nft >/dev/null || install nft nftables
  command -v python3 >/dev/null || install python3 python3
}

# A small disk of its own, tests/bad_input/disk.rs.
need_mount() {
  command -v mount >/dev/null || install mount mount
  command -v unshare >/dev/null || install unshare util-linux
}

# For scripts/chaos: a disk for each node, which loses its power, and a library that lets syncs fail.
need_disks() {
  PATH=$PATH:/usr/sbin:/sbin command -v mkfs.ext4 >/dev/null || install mkfs.ext4 e2fsprogs
  command -v cc >/dev/null || install cc gcc
}

# For the manual's examples, which use --json.
need_curl() {
  command -v curl >/dev/null || install curl curl
  curl --help all | grep -q -- '--json' || { say "$(curl --version | head -n 1) is too old for the examples: install 7.82 or newer"; exit 1; }
}

# Extracts one binary of the prometheus package, because installing it would start a server.
need_from_prometheus() {
  command -v "$1" >/dev/null && return
  # Says what to do where nothing can be installed.
  { [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; } || install "$1" prometheus
  say "installing $1"
  local folder; folder=$(mktemp -d)
  (
    cd "$folder"
    apt-get download -qq prometheus 2>/dev/null || { apt-get update -qq && apt-get download -qq prometheus; }
    dpkg-deb --fsys-tarfile prometheus_*.deb | tar -x "./usr/bin/$1"
    command install "usr/bin/$1" /usr/local/bin/
  )
  rm -r "$folder"
}

# For deploy/kubernetes, and the packages of scripts/dist.
need_packaging() {
  command -v kubectl >/dev/null || install kubectl kubernetes-client
  command -v strip >/dev/null || install strip binutils
  command -v systemd-analyze >/dev/null || install systemd-analyze systemd
  command -v deb-systemd-helper >/dev/null || install deb-systemd-helper init-system-helpers
}

need_python() {
  command -v python3 >/dev/null || install python3 python3
  python3 -c 'import ensurepip, venv' 2>/dev/null || install python3-venv python3-venv
  python3 -c 'import sys; sys.exit(sys.version_info < (3, 11))' ||
    { say "$(python3 --version) is too old for the tests: install 3.11 or newer"; exit 1; }
}

# For the dashboard, its packages and the browser that drives it; and for the checks of types of the Python package.
need_node() {
  command -v npm >/dev/null || install npm npm
  node -e 'process.exit(parseInt(process.versions.node) < 20 ? 1 : 0)' ||
    { say "$(node --version) is too old: install Node.js 20.19 or newer"; exit 1; }
}

need_shellcheck() {
  command -v shellcheck >/dev/null || install shellcheck shellcheck
}

need_browser() {
  [ -n "${CHROMIUM:-}" ] || command -v chromium-headless-shell >/dev/null || command -v chromium >/dev/null ||
    install chromium "$(apt-cache show chromium-headless-shell >/dev/null 2>&1 && echo chromium-headless-shell || echo chromium)"
}

# The browser tests and the provider benchmark start their own nginx.
need_nginx() {
  PATH=$PATH:/usr/sbin command -v nginx >/dev/null || { no_services; install nginx nginx; }
}

# Redis and etcd, to be measured beside. What cannot be installed is left out. Their packages would start them.
need_peers() {
  command -v redis-server >/dev/null && command -v etcdctl >/dev/null && command -v wrk >/dev/null && return
  if [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
    say "installing redis-server, etcd and wrk"
    apt-get update -qq
    no_services
    local package
    for package in redis-server etcd-server etcd-client wrk; do
      apt-get install -y -qq --no-install-recommends "$package" >/dev/null 2>&1 || say "$package cannot be installed"
    done
  fi
}

# The Celery tests start their own broker.
need_redis() {
  command -v redis-server >/dev/null || { no_services; install redis-server redis-server; }
}

need_root() {
  [ "$(id -u)" = 0 ] && return
  say "these tests need root, for network namespaces, mounts and system packages. \`make test\` does not."
  exit 1
}

need_system() {
  need_root
  say "installs these Debian packages if they are missing: libfaketime iproute2 nftables e2fsprogs curl"
  say "chromium nginx redis-server kubernetes-client binutils systemd, and promtool from prometheus"
  need_faketime; need_ip; need_regions; need_mount; need_disks; need_curl; need_from_prometheus promtool
  need_browser; need_nginx; need_packaging; need_redis
}

case "${1:-}" in
  build) need_cargo ;;
  test | sdk) need_cargo; need_python; need_node; need_curl ;;
  lint) need_cargo; need_python; need_node; need_shellcheck ;;
  browser) need_cargo; need_node; need_browser; need_nginx; need_faketime ;;
  system) need_system; need_cargo; need_python; need_node ;;
  bench) need_cargo; need_python; need_node; need_peers ;;
  providers) need_python; need_node; need_nginx ;;
  monitoring) need_python; need_from_prometheus prometheus ;;
  *) say "usage: scripts/setup.sh build|test|lint|system|browser|sdk|bench|providers|monitoring"; exit 2 ;;
esac
