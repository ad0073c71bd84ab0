#!/usr/bin/env bash
# Dependencies point one way. Checks the diagram in ARCHITECTURE.md, "Crates".
set -euo pipefail
cd "$(dirname "$0")/../.."

fail=0
# allowed CRATE-FOLDER NAME...: the only crates of this workspace that it may depend on, apart from its tests.
allowed() {
  local folder=$1 crate; shift
  while read -r crate; do
    case " $* " in *" $crate "*) ;; *) echo "layering: $folder/ may not depend on ratequeue-$crate"; fail=1 ;; esac
  done < <(sed -n '/^\[dev-dependencies\]/q; s/^ratequeue-\([a-z]*\).*/\1/p' "$folder/Cargo.toml")
}
allowed crates/codec
allowed crates/input
allowed limiter
allowed storage codec
allowed api input limiter
allowed crates/tls input
allowed crates/link tls
allowed proxy api input
allowed raft codec limiter link storage

# only_in CRATE FOLDER: a third-party crate that one folder alone may name.
only_in() {
  local hits
  hits=$(for file in ./*/Cargo.toml ./crates/*/Cargo.toml ./tests/fuzz/Cargo.toml; do
    sed "/^\[dev-dependencies\]/,\$d" "$file" | grep -qE "^$1( |\.|=)" && echo "$file"
  done | grep -v "^./$2/" || true)
  hits+=$(sed -n '/^\[dependencies\]/,/^\[profile/p' Cargo.toml | grep -E "^$1( |\.|=)" || true)
  [ -z "$hits" ] || { echo "layering: only $2/ may depend on $1, not $hits"; fail=1; }
}
only_in openraft raft
only_in sled storage
only_in bincode crates/codec
only_in raft-log storage
only_in rcgen crates/tls
only_in tokio-rustls crates/tls

exit $fail
