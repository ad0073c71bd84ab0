#!/usr/bin/env bash
# Checks the import order of each crate's top-level modules: a module imports only those listed before it.
set -euo pipefail
cd "$(dirname "$0")/../.."

fail=0
# layers SOURCE-ROOT MODULE...: from the lowest to the highest. The crate root may import all of them.
layers() {
  local root=$1 below=" " module file line path; shift
  for module in "$@"; do
    below+="$module "
    while IFS=: read -r file line path; do
      case $below in *" $path "*) ;; *) echo "modules: $file:$line: $module may not import $path"; fail=1 ;; esac
    done < <(grep -rnoE '^[^/]*\bcrate::[a-z]\w*' "$root/$module" "$root/$module.rs" --include='*.rs' 2>/dev/null |
      sed -E 's/^([^:]*:[0-9]+:).*crate::/\1/')
  done
  for file in "$root"/*; do
    module=$(basename "${file%.rs}")
    case " lib main suite fuzz $* " in *" $module "*) ;; *) echo "modules: $file is not listed"; fail=1 ;; esac
  done
}

# without MODULE WORD...: words that the module's code must not use.
without() {
  local module=$1 words; shift
  words=$(IFS='|'; echo "$*")
  while read -r hit; do
    echo "modules: $hit: ${module#src/} may not name $words"; fail=1
  done < <(grep -rnE "\b($words)" "$module" --include='*.rs' | grep -vE '^[^:]*:[0-9]+: *//' | cut -d: -f1,2)
}

layers limiter/src caps model limit collections state lease commands holder
layers raft/src caps calendar failure_streak sync node error health histogram timing transport format replica checkpoint replay consensus backup salvage propose time_left group peers
layers src document config exit auth verify_log backup telemetry node cluster service http server cli
without src/service axum clap http:: StatusCode hyper
without src/cluster axum clap http:: StatusCode hyper
exit $fail
