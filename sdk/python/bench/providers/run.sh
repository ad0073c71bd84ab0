#!/usr/bin/env bash
# Installs the provider benchmark's environments into target/tools, unless they are up to date, and runs it.
# Needs what `scripts/setup.sh providers` installs. --help describes the arguments.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
package=$(cd "$here/../.." && pwd)
tools=$(cd "$package/../.." && pwd)/target/tools

# install NAME FILE [PIP ARGUMENTS]: creates the environment NAME from a requirements file.
install() {
  local venv=$tools/$1
  cmp -s "$2" "$venv/installed" && return
  rm -rf "$venv"
  "${PYTHON:-python3}" -m venv "$venv"
  "$venv/bin/python" -m pip install --quiet --disable-pip-version-check -c "$package/constraints.txt" uv
  VIRTUAL_ENV=$venv "$venv/bin/uv" pip install --quiet --compile-bytecode -r "${@:2}"
  cp "$2" "$venv/installed"
}

install providers "$here/requirements.txt" -e "$package"
install litellm "$here/litellm.txt"
"$package/../typescript/check.sh" build
export PYTHONPATH=${PYTHONPATH:+$PYTHONPATH:}$package:$package/examples
exec "$tools/providers/bin/python" -m bench.providers "$@"
