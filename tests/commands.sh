# shellcheck shell=bash
# Runs the commands of README and docs/, for tests/black_box/docs.rs and tests/packages.

fail() {
  printf '%s\n' "$*"
  exit 1
}

# curl also writes the status of the answer to a file.
curl() { command curl -sS -w '%{stderr}%{http_code}' "$@" 2>"$TMPDIR/status"; }

# run STATUS COMMAND: runs the command in this shell. Its status must match the pattern.
run() {
  local status
  printf '\n$ %s\n' "$2"
  rm -f "$TMPDIR/status" "$TMPDIR/printed"
  # A server starts late, as on a busy machine. So a page that doesn't wait for it always fails.
  [[ $2 != *' &' ]] || set -- "$1" "{ sleep 2; exec ${2% &}; } &"
  eval "$2" >"$TMPDIR/printed"
  status=$?
  tee -a "$TMPDIR/output" <"$TMPDIR/printed"
  [ ! -e "$TMPDIR/status" ] || status=$(cat "$TMPDIR/status")
  [[ $status =~ ^$1$ ]] || fail "The status is $status instead of $1."
}

# printed PATTERN: what the commands have printed since the last `forget_output` must match, apart from white space.
printed() {
  [[ $(tr -d '[:space:]' <"$TMPDIR/output") =~ ^$1$ ]] || fail "The page shows another output: $1"
}

# edit FILE OLD NEW: replaces whole lines of a file.
edit() {
  local text
  text=$'\n'$(cat "$1")$'\n'
  [[ $text == *$'\n'"$2"* ]] || fail "$1 lacks these lines: $2"
  text=${text/$'\n'"$2"/$'\n'"$3"}
  printf %s "${text#$'\n'}" >"$1"
}

# Copies what the program writes to the standard error from now on, for `expect_no_warning`.
keep_errors() {
  : >"$TMPDIR/all-errors"
  # shellcheck disable=SC2317 # The commands of the pages call it.
  onceward() {
    local status=0
    command onceward "$@" 2>"$TMPDIR/last-errors" || status=$?
    tee -a "$TMPDIR/all-errors" <"$TMPDIR/last-errors" >&2
    return "$status"
  }
}

# Fails if a command has warned, or if what is stored now would cause a warning when it is written again.
expect_no_warning() {
  local found
  found=$(
    cat "$TMPDIR/output" "$TMPDIR/all-errors"
    { command onceward export | command onceward diff -f -; } 2>&1
  )
  ! grep -iE '^warning|"warnings": ?\["' <<<"$found" || fail "The page causes a warning."
}

forget_output() { : >"$TMPDIR/output"; }

# again_after_503 COMMAND…: repeats a benchmark of apps once, if a shard was too busy to answer an app in time.
again_after_503() {
  "$@" 2>"$TMPDIR/errors" && return
  cat "$TMPDIR/errors"
  grep -q 'HTTP/1.[01] 503' "$TMPDIR/errors" && "$@"
}

# Stops what the commands have started in the background.
stop_servers() {
  jobs -p | xargs -r kill
  wait
}

# start_dev COMMANDS: runs the commands, of which the last is `onceward dev`, and waits until its nodes are ready.
start_dev() {
  : >"$TMPDIR/dev"
  eval "$1" >>"$TMPDIR/dev" 2>&1 &
  until grep -q ^Ctrl-C "$TMPDIR/dev"; do
    kill -0 $! || fail "$(cat "$TMPDIR/dev")"
    sleep 0.1
  done
}

# Runs the receiver of the page with the interpreter $1. It takes the messages of the page in order, also those that
# came before it was there.
try_receiver() {
  local secret pid message
  secret=$(command curl -sS localhost:4001/api/v1/app/shop_1/endpoint/main/secret | sed 's/.*"key": *"\([^"]*\)".*/\1/')
  WEBHOOK_SECRET=$secret "$1" -u "$TMPDIR/receiver.py" >"$TMPDIR/received" 2>"$TMPDIR/errors" &
  pid=$!
  run 0 "onceward message send shop_1 order.created '{\"order\": 20}'"
  until grep -q "'order': 20" "$TMPDIR/received"; do
    kill -0 $pid || fail "$(cat "$TMPDIR/errors")"
    sleep 0.5
    # Earlier messages have failed, because there was no receiver, and their next attempts may be minutes away.
    for message in $(command curl -sS "localhost:4001/api/v1/app/shop_1/endpoint/main/msg?status=3" | grep -o 'msg_[0-9A-Za-z]*'); do
      command curl -sS -X POST "localhost:4001/api/v1/app/shop_1/msg/$message/endpoint/main/resend" >>"$TMPDIR/resent"
    done
  done
  # A message that comes while the endpoint is disabled leaves a gap in the numbers.
  run 0 "onceward endpoint disable shop_1 main"
  run 0 "onceward message send shop_1 order.created '{\"order\": 21}'"
  run 0 "onceward endpoint enable shop_1 main"
  run 0 "onceward message send shop_1 order.created '{\"order\": 22}'"
  for _ in {1..120}; do
    ! grep -q "'order': 22" "$TMPDIR/received" || return 0
    sleep 0.5
  done
  fail "$(cat "$TMPDIR/received")"
}

# Gives the repository an empty directory for its local cluster, and one for the link of scripts/run.
use_checkout() {
  cp -r cluster/local "$TMPDIR/local"
  rm -rf "$TMPDIR/local/data"
  mount --bind "$TMPDIR/local" cluster/local
  mkdir -p target/bin
  mount -t tmpfs tmpfs target/bin
}
