# shellcheck shell=bash
# Runs commands as named stages and reports their wall time and CPU time.
#
#   stage build make debug-build &      # runs beside the next line
#   { stage one ./one; stage two ./two; } &
#   wait
#   require build                       # ends the run unless `build` passed
#   stage test make test
#   finish
#
# Output is streamed with the stage's name before each line. A failed stage does not stop later
# ones, so that one run shows every failure. `finish` repeats the end of each failed stage's output,
# prints a summary, and fails unless every stage that started has passed.

stages_dir=$(mktemp -d)
stages_tail_lines=60
trap 'rm -rf "$stages_dir"' EXIT
touch "$stages_dir/started"

# minutes SECONDS: formats a duration as 12:05.
minutes() {
  printf '%d:%02d' $(($1 / 60)) $(($1 % 60))
}

# follow NAME COMMAND...: runs a command, streams its output and returns its status.
follow() {
  local log=$stages_dir/$1.log pid
  : >"$log"
  # Bash makes background commands ignore SIGINT, which the tests of Ctrl-C depend on. The output
  # goes to a file, because a leaked process would hold a pipe open and block the run.
  env --default-signal=INT,QUIT "${@:2}" </dev/null >>"$log" 2>&1 &
  pid=$!
  tail --lines=+1 --follow --sleep-interval=0.1 --pid="$pid" "$log" | sed --unbuffered "s/^/[$1] /"
  wait "$pid"
}

# row NAME START WALL "USER SYSTEM" RESULT: formats a row of the summary from seconds.
row() {
  local user system
  read -r user system <<<"$4"
  printf '%-18s %6s %6s %6s %5s%%  %s\n' "$1" "$(minutes "$2")" "$(minutes "$3")" \
    "$(minutes $((user + system)))" $((100 * (user + system) / ($3 ? $3 : 1))) "$5"
}

# stage NAME COMMAND...: runs a command and records its result.
stage() {
  local name=$1 start=$SECONDS result=ok TIMEFORMAT='%0U %0S'
  # The directory is gone once the run has been interrupted.
  [ -d "$stages_dir" ] || exit 1
  echo "$name" >>"$stages_dir/started"
  echo "=== $name: started at $(minutes "$start")"
  { time follow "$@" || result=FAILED; } 2>"$stages_dir/$name.cpu"
  echo "=== $name: $result in $(minutes $((SECONDS - start)))"
  row "$name" "$start" $((SECONDS - start)) "$(tail -n 1 "$stages_dir/$name.cpu")" "$result" >"$stages_dir/$name.row"
}

passed() {
  grep -qs ' ok$' "$stages_dir/$1.row"
}

# require NAME...: ends the run unless these stages have passed.
require() {
  local name
  for name; do
    passed "$name" || finish 1
  done
}

# finish [STATUS]: waits for all stages, prints the summary and exits.
finish() {
  local status=${1:-0} name names
  wait
  mapfile -t names <"$stages_dir/started"
  for name in "${names[@]}"; do
    passed "$name" && continue
    status=1
    printf '\n=== %s failed. The end of its output:\n' "$name"
    tail -n "$stages_tail_lines" "$stages_dir/$name.log"
  done
  printf '\n%-18s %6s %6s %6s %6s  %s\n' stage start wall CPU busy result
  for name in "${names[@]}"; do
    cat "$stages_dir/$name.row" 2>/dev/null || printf '%-47s %s\n' "$name" KILLED
  done
  row total 0 "$SECONDS" "$(tail -qn 1 "$stages_dir"/*.cpu | awk '{ u += $1; s += $2 } END { print u, s }')" ""
  exit "$status"
}
