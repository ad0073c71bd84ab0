#!/usr/bin/env bash
# Makes what is released, in target/dist: scripts/dist/build.sh [--quick | --binary FILE]
#
#   out/    ratequeue-VERSION-linux-MACHINE.tar.gz, ratequeue_VERSION_ARCH.deb, the wheels
#           ratequeue and ratequeue_server, the npm package, SHA256SUMS
#   image/  the files that deploy/Containerfile copies
#
# Builds the static program (program.sh), unless --binary names one; with --quick that of the tests, hardly compressed. The same program and
# commit make the same bytes. Needs Debian or Ubuntu.
set -euo pipefail
cd "$(dirname "$0")/../.."
umask 022

dist=target/dist
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

level=6
case "${1:-}" in
  --binary) binary=${2:?"--binary needs a file"} ;;
  --quick) binary=$(scripts/dist/program.sh --quick) level=1 ;;
  '') binary=$(scripts/dist/program.sh) ;;
  *) echo "usage: scripts/dist/build.sh [--quick | --binary FILE]" >&2; exit 2 ;;
esac

program=$work/ratequeue
strip -o "$program" "$binary"
version=$("$program" --version | cut -d ' ' -f 2)
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}
export SOURCE_DATE_EPOCH

mkdir "$work/man" "$work/completions"
"$program" man "$work/man"
"$program" completions bash >"$work/completions/ratequeue"
"$program" completions zsh >"$work/completions/_ratequeue"
"$program" completions fish >"$work/completions/ratequeue.fish"

rm -rf "$dist/out" "$dist/image"
mkdir -p "$dist/out"
scripts/dist/image.sh "$program" "$dist/image"
cp "$dist/image/licences/THIRD-PARTY.txt" "$work"

# manual DIRECTORY: copies the manual, with the pages and examples that it links. Only tracked files, because
# deploy/ may hold a developer's certificates.
manual() {
  mkdir -p "$1"
  git ls-files -z README.md ARCHITECTURE.md CHANGELOG.md CONTRIBUTING.md SECURITY.md docs cluster-configs deploy |
    xargs -0 cp --parents --no-preserve=mode -t "$1"
}

tarball() {
  local name=ratequeue-$version-linux-$(uname -m)
  local folder=$work/$name
  mkdir "$folder"
  install "$program" "$folder/"
  cp -r "$work/man" "$work/completions" "$work/THIRD-PARTY.txt" LICENSE packaging/ratequeue.service "$folder/"
  manual "$folder"
  tar -c -C "$work" --format=gnu --sort=name --owner=0 --group=0 --numeric-owner --mode=u=rwX,go=rX --mtime="@$SOURCE_DATE_EPOCH" "$name" |
    gzip -n"$level" >"$dist/out/$name.tar.gz"
}

deb() {
  local root=$work/deb from=packaging/debian arch
  local share=$root/usr/share
  local doc=$share/doc/ratequeue
  arch=$(dpkg --print-architecture)
  install -D -t "$root/usr/bin" "$program"
  install -D -m 644 -t "$root/usr/lib/systemd/system" packaging/ratequeue.service
  install -D -m 644 -t "$root/etc/ratequeue" "$from/cluster.toml"
  install -D -m 644 "$from/default" "$root/etc/default/ratequeue"
  install -D -m 644 -t "$share/man/man1" "$work"/man/*.1
  install -D -m 644 -t "$share/bash-completion/completions" "$work/completions/ratequeue"
  install -D -m 644 -t "$share/zsh/vendor-completions" "$work/completions/_ratequeue"
  install -D -m 644 -t "$share/fish/vendor_completions.d" "$work/completions/ratequeue.fish"
  install -D -m 644 -t "$doc" "$from/copyright" "$work/THIRD-PARTY.txt"
  manual "$doc"
  gzip -n "$share"/man/man1/*.1 "$doc/THIRD-PARTY.txt"

  install -D -t "$root/DEBIAN" "$from"/{postinst,prerm,postrm}
  install -m 644 -t "$root/DEBIAN" "$from/conffiles"
  (cd "$root" && find usr -type f -print0 | sort -z | xargs -0 md5sum) >"$root/DEBIAN/md5sums"
  # 1.0.0~rc.1 is before 1.0.0, as 1.0.0-rc.1 is for cargo.
  sed -e "s/@VERSION@/${version/-/\~}/" -e "s/@ARCH@/$arch/" \
    -e "s/@SIZE@/$(du -sk --apparent-size "$root" | cut -f 1)/" "$from/control" >"$root/DEBIAN/control"
  # xz: dpkg of Debian 11 reads no zstd.
  dpkg-deb --root-owner-group -Zxz -z"$level" --build "$root" "$dist/out/ratequeue_${version/-/\~}_$arch.deb" >/dev/null
}

# The static binary runs with any libc, so one wheel carries both platform tags.
server_wheel() {
  local root=$work/wheel name=ratequeue_server-$version machine
  machine=$(uname -m)
  install -D -t "$root/$name.data/scripts" "$program"
  install -D -m 644 -t "$root/$name.dist-info/licenses" LICENSE "$work/THIRD-PARTY.txt"
  sed "s/@VERSION@/$version/" packaging/wheel/METADATA >"$root/$name.dist-info/METADATA"
  sed "s/@MACHINE@/$machine/" packaging/wheel/WHEEL >"$root/$name.dist-info/WHEEL"
  "$python" -m wheel pack --dest-dir "$dist/out" "$root" >/dev/null
}

clients() {
  "$python" -m pip wheel --quiet --disable-pip-version-check --no-deps --wheel-dir "$dist/out" sdk/python
  # In a copy, because npm writes to the package directory.
  mkdir "$work/npm"
  git ls-files -z sdk/typescript sdk/conformance docs/openapi.json | xargs -0 cp --parents -t "$work/npm"
  # Trusted publishing requires the package to name the repository that built it.
  if [ -n "${GITHUB_REPOSITORY:-}" ]; then
    (cd "$work/npm/sdk/typescript" && npm pkg set repository.type=git repository.directory=sdk/typescript \
      "repository.url=git+$GITHUB_SERVER_URL/$GITHUB_REPOSITORY.git")
  fi
  (cd "$work/npm/sdk/typescript" && npm ci --no-audit --no-fund --loglevel=error && npm pack --silent) >&2
  mv "$work"/npm/sdk/typescript/*.tgz "$dist/out"
}

scripts/venv.sh
python=target/tools/python/bin/python
tarball
deb
server_wheel
clients
(cd "$dist/out" && sha256sum -- * >"$work/sums" && mv "$work/sums" SHA256SUMS && cat SHA256SUMS)
