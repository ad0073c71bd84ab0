#!/usr/bin/env bash
# Tests what scripts/dist/build.sh has made: scripts/dist/check.sh [FOLDER]
#
# FOLDER has `out` and `image` in it: target/dist. Needs root, on Debian or Ubuntu.
# All of it runs in namespaces: mounts, processes and ports end with this script, and nothing is installed on the machine. The
# package is installed on an overlay of the system, which is in memory.
set -Eeuo pipefail
cd "$(dirname "$0")/../.."

if [ "${1:-}" != --inside ]; then
  [ "$(id -u)" = 0 ] || { echo "check: needs root, to mount" >&2; exit 2; }
  work=$(mktemp -d)
  trap 'rmdir "$work"' EXIT
  # Without the variables of the caller: RATEQUEUE_* would change what the nodes do.
  env -i PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin DEBIAN_FRONTEND=noninteractive \
    unshare --mount --propagation private --pid --fork --kill-child --mount-proc --net \
    "$0" --inside "$work" "${1:-target/dist}"
  exit
fi
work=$2 dist=$3

fail() { echo "FAILED  $step: $*" >&2; exit 1; }
same() { [ "$2" = "$3" ] || fail "$1 is '$3', expected '$2'"; }
has() { grep -q -- "$2" "$1" || fail "no '$2' in $(basename "$1"): $(tail -n 5 "$1")"; }
trap 'fail "line $LINENO: $BASH_COMMAND"' ERR
begin() { step=$1; }
passed() { echo "ok      $step"; }

# start COMMAND...: runs a node until it is ready. `url` is where it listens.
start() {
  "$@" >"$work/log" 2>&1 &
  node=$!
  for _ in {1..300}; do
    url=$(sed -nE 's/.*listens on (http:[^ ,]*[0-9]).*/\1/p' "$work/log")
    [ -n "$url" ] && curl -sf -o /dev/null "$url/readyz" && return
    kill -0 "$node" 2>/dev/null || break
    sleep 0.1
  done
  fail "the node is not ready: $(tail -n 5 "$work/log")"
}

stop() {
  local code=0
  kill "$node"
  wait "$node" || code=$?
  same "the exit code after SIGTERM" 0 "$code"
}

# Asks the node for a lease, as a worker does. The arguments are for curl.
acquire() {
  local json='Content-Type: application/json' limits='{"limits":{"calls":{"kind":"concurrency","quota":8}}}'
  curl -s "$@" -X PUT -H "$json" -d "$limits" "$url/v1/resources/check" >"$work/put"
  curl -s "$@" -H "$json" -d '{}' "$url/v1/resources/check/acquire" >"$work/lease"
  has "$work/lease" '"state":"held"'
}

# A DNS server that says 127.0.0.1 of every name.
dns() {
  python3 -c '
import socket
server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
server.bind(("127.0.0.1", 53))
while True:
    query, client = server.recvfrom(512)
    end = query.index(0, 12) + 5
    is_v4 = query[end - 4 : end - 2] == b"\0\1"
    answer = b"\xc0\x0c\0\1\0\1\0\0\0\x3c\0\4\x7f\0\0\1" if is_v4 else b""
    server.sendto(query[:2] + b"\x81\x80\0\1\0" + bytes([is_v4]) + b"\0\0\0\0" + query[12:end] + answer, client)' &
}

# has_manual DIRECTORY: the manual is there, in the layout that its links need, and every user can read it.
has_manual() {
  local file
  for file in README.md CHANGELOG.md docs/README.md docs/tutorial.md docs/operating/deploy.md docs/images/overview.png \
    cluster-configs/three-regions.toml deploy/examples/nginx.conf; do
    cmp -s "$file" "$1/$file" || fail "$file is missing, or differs from the source"
  done
  same "the list of unreadable files" "" "$(find "$1/docs" ! -perm -o=r)"
}

tarball() {
  begin "tarball: the program runs where there is nothing else"
  (cd "$dist/out" && sha256sum --quiet -c SHA256SUMS)
  mkdir "$work/tar"
  tar -xzf "$dist"/out/ratequeue-*.tar.gz -C "$work/tar" --strip-components 1
  for file in LICENSE THIRD-PARTY.txt README.md ratequeue.service cluster-configs/one-node.toml man/ratequeue.1 completions/_ratequeue; do
    [ -s "$work/tar/$file" ] || fail "no $file"
  done
  has_manual "$work/tar"
  local root=$work/empty
  install -D -t "$root" "$work/tar/ratequeue"
  install -d -o 65532 -g 65532 "$root/data"
  local inside=(chroot --userspec=65532:65532 --groups= "$root" /ratequeue)
  version=$("${inside[@]}" --version)
  start "${inside[@]}" dev --http 127.0.0.1:0 --data /data --auth=off --public-origin http://in-dns.example
  acquire
  passed

  begin "tarball: names are found in /etc/hosts and by DNS, whatever nsswitch.conf says"
  mkdir "$root/etc"
  echo 'hosts: myhostname' >"$root/etc/nsswitch.conf"
  echo '127.0.0.1 in-hosts' >"$root/etc/hosts"
  echo 'nameserver 127.0.0.1' >"$root/etc/resolv.conf"
  dns
  for name in in-hosts in-dns.example; do
    "${inside[@]}" stats --url "http://$name:${url##*:}" >"$work/stats" 2>&1 || fail "$name: $(cat "$work/stats")"
  done
  stop
  passed
}

# Lays the files out as deploy/Containerfile says, and runs them as a container with a read-only root.
image() {
  begin "image: runs with a read-only root, and writes to its volume"
  local root=$work/image words owner user='' program='' settings=()
  while read -ra words; do
    case ${words[0]:-} in
      COPY)
        owner=0:0
        [[ ${words[2]} != --chown=* ]] || owner=${words[2]#*=}
        mkdir -p "$(dirname "$root${words[-1]}")"
        cp -r "$dist${words[-2]}" "$root${words[-1]}"
        chown -R "$owner" "$root${words[-1]}"
        ;;
      ENV) settings+=("${words[1]}") ;;
      USER) user=${words[1]} ;;
      ENTRYPOINT) program=$(tr -d '[]"' <<<"${words[1]}") ;;
    esac
  done < <(sed -n '/^FROM scratch/,$p' deploy/Containerfile)
  same "the user" 65532:65532 "$user"

  cp -a "$root/data" "$work/volume"
  mount --bind "$root" "$root"
  mount -o remount,bind,ro "$root"
  mount --bind "$work/volume" "$root/data"
  start env "${settings[@]}" chroot --userspec="$user" --groups= "$root" "$program" dev --http 127.0.0.1:0
  acquire
  stop
  [ -s "$work/volume/identity.json" ] || fail "nothing was written to the volume"
  passed
}

# On the system below `root`: runs the command line of the unit, as its user and with its settings.
start_unit() {
  local unit=$root/usr/lib/systemd/system/ratequeue.service line settings
  line=$(sed -n 's/^ExecStart=//p' "$unit")
  settings=$(sed -n 's/^EnvironmentFile=-\(.*\)/[ ! -e \1 ] || . \1;/p' "$unit")
  start chroot "$root" setpriv --reuid=ratequeue --regid=ratequeue --init-groups \
    sh -c "set -a; $settings exec $line"
}

package() {
  begin "package: installs, and its node runs as the unit says"
  mkdir "$work/upper" "$work/overlay" "$work/system"
  root=$work/system
  mount -t overlay -o "lowerdir=/,upperdir=$work/upper,workdir=$work/overlay" overlay "$root"
  mount --bind /proc "$root/proc"
  mount --bind /dev "$root/dev"
  run() { chroot "$root" "$@" >"$work/said" 2>&1 </dev/null || fail "$*: $(tail -n 5 "$work/said")"; }
  # That of the machine, if it has one, is not what is tested.
  run dpkg --purge ratequeue

  cp "$dist"/out/ratequeue_*.deb "$root/old.deb"
  run dpkg --install /old.deb
  same "the version" "$version" "$(chroot "$root" ratequeue --version)"
  run sh -c 'stat -c "%U:%G %a %n" /var/lib/ratequeue /etc/ratequeue/cluster.toml /etc/default/ratequeue /usr/bin/ratequeue'
  same "who owns what" "ratequeue:ratequeue 700 /var/lib/ratequeue
root:root 644 /etc/ratequeue/cluster.toml
root:root 644 /etc/default/ratequeue
root:root 755 /usr/bin/ratequeue" "$(cat "$work/said")"
  run test -s /usr/share/man/man1/ratequeue.1.gz
  # Read from the package, because dpkg may be configured to leave out /usr/share/doc.
  dpkg-deb --extract "$root/old.deb" "$work/contents"
  has_manual "$work/contents/usr/share/doc/ratequeue"
  start_unit
  same "the status without a key" 401 "$(curl -s -o /dev/null -w '%{http_code}' "$url/v1/resources")"
  local key_file=$root/var/lib/ratequeue/admin-key authorization
  for _ in {1..100}; do [ -s "$key_file" ] || sleep 0.1; done
  authorization="Authorization: Bearer $(cat "$key_file")"
  acquire -H "$authorization"
  stop
  passed

  begin "package: an upgrade restarts the node, and keeps settings and data"
  # From here on systemd seems to run: what it is told is written down.
  mkdir -p "$root/run/systemd/system"
  # A machine for builds may forbid services to start.
  rm -f "$root/usr/bin/systemctl" "$root/usr/sbin/policy-rc.d"
  cat >"$root/usr/bin/systemctl" <<'END'
#!/bin/sh
echo "$@" >>/told
case "$*" in *is-enabled*) echo enabled ;; esac
END
  chmod +x "$root/usr/bin/systemctl"
  echo '# mine' >>"$root/etc/ratequeue/cluster.toml"
  # An installation without this file must not start to require keys.
  rm "$root/etc/ratequeue/auth.env"
  dpkg-deb --raw-extract "$root/old.deb" "$work/new"
  sed -i 's/^Version: .*/&+next/' "$work/new/DEBIAN/control"
  dpkg-deb --root-owner-group -Znone --build "$work/new" "$root/new.deb" >/dev/null
  run dpkg --install /new.deb
  has "$root/told" 'restart ratequeue.service'
  has "$root/etc/ratequeue/cluster.toml" '# mine'
  run test ! -e /etc/ratequeue/auth.env
  run sh -c '! grep ^RATEQUEUE_AUTH /etc/default/ratequeue'
  start_unit
  curl -s -H "$authorization" "$url/v1/resources/check" >"$work/resource"
  has "$work/resource" '"name":"check"'
  stop
  passed

  begin "package: removal stops the node and keeps settings and data, a purge deletes them"
  run dpkg --remove ratequeue
  has "$root/told" 'stop ratequeue.service'
  run test ! -e /usr/bin/ratequeue
  run test -s /var/lib/ratequeue/identity.json
  run test -s /etc/ratequeue/cluster.toml
  run touch /etc/ratequeue/auth.env
  run dpkg --purge ratequeue
  run test ! -e /var/lib/ratequeue
  run test ! -e /etc/ratequeue
  passed
}

unit() {
  begin "unit: systemd rates its exposure below 3.0"
  systemd-analyze security --offline=true --threshold=30 packaging/ratequeue.service >"$work/exposure" || fail "$(tail -n 1 "$work/exposure")"
  passed
}

begin "namespaces"
mount -t tmpfs -o mode=755 ratequeue-check "$work"
ip link set lo up
unit
tarball
image
package
