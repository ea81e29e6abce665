# shellcheck shell=bash
# Boots three machines on a private network, and runs commands on them. They are called onceward-1.internal to
# onceward-3.internal, and each has a user who may use sudo. The caller has its own network namespace, and sets HERE and
# WORK.

MACHINES=(1 2 3)
# Only a test that fails waits this long.
TIMEOUT_S=120

fail() {
  printf '%s\n' "$*" >&2
  exit 1
}

# eventually COMMAND…: repeats the command until it succeeds, and prints the output of the last attempt.
eventually() {
  local deadline=$((SECONDS + TIMEOUT_S)) output
  until output=$("$@" 2>&1); do
    ((SECONDS < deadline)) || fail "$output"$'\n'"This did not succeed in $TIMEOUT_S s: $*"
    sleep 0.2
  done
  [ -z "$output" ] || printf '%s\n' "$output"
}

# as_root N COMMAND…: runs a command on machine N.
as_root() {
  local pid
  pid=$(<"$WORK/$1/pid")
  nsenter --all --target "$pid" env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin "${@:2}"
}

# on N SCRIPT: runs a script on machine N in a new shell of its user. The first command that fails ends it.
on() {
  as_root "$1" setpriv --reuid tester --regid tester --init-groups --reset-env \
    env --chdir /home/tester bash -e -o pipefail -c "$2"
}

# on_each FUNCTION ARGUMENT…: calls the function for all machines at the same time, with the machine as its first
# argument.
on_each() {
  local n job jobs=()
  for n in "${MACHINES[@]}"; do
    "$1" "$n" "${@:2}" &
    jobs+=($!)
  done
  for job in "${jobs[@]}"; do wait "$job"; done
}

# scp [-r] FILE… onceward-N.internal: stands in for the real one, because the machines have no SSH server.
scp() {
  [ "$1" != -r ] || shift
  [[ ${*: -1} =~ ^onceward-([1-3])\.internal:$ ]] || fail "scp: there is no machine ${*: -1}"
  tar --create "${@:1:$#-1}" | on "${BASH_REMATCH[1]}" 'tar --extract'
}

set_up_machine() {
  local n=$1 other
  eventually test -s "$WORK/$n/pid"
  ip link add name "to-$n" master switch up type veth peer name eth0 netns "$(<"$WORK/$n/pid")"
  eventually as_root "$n" systemctl is-active --quiet basic.target
  # The lists of packages are no use without a network, and apt would take seconds to read them. Container images have a
  # policy-rc.d, which keeps packages from starting and stopping services.
  as_root "$n" sh -ec "
    rm -rf /var/lib/apt/lists/* /usr/sbin/policy-rc.d
    hostname onceward-$n
    ip address add 10.0.0.$n/24 dev eth0
    ip link set eth0 up
    useradd --create-home --user-group --shell /bin/bash tester
    echo 'tester ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/tester"
  {
    echo 127.0.0.1 localhost
    for other in "${MACHINES[@]}"; do echo "10.0.0.$other onceward-$other.internal onceward-$other"; done
  } | as_root "$n" tee /etc/hosts >/dev/null
}

boot_machines() {
  local n
  ip link add name switch up type bridge
  for n in "${MACHINES[@]}"; do
    mkdir "$WORK/$n"
    "$HERE/boot" "$WORK/$n" &
  done
  on_each set_up_machine
}

# halt_machines STATUS: ends the machines. Unless the status is 0, it first prints their last messages.
halt_machines() {
  local n
  for n in "${MACHINES[@]}"; do
    if [ "$1" -ne 0 ]; then
      printf '\n-- machine %s\n' "$n"
      tail -n 5 "$WORK/$n/console" || true
      as_root "$n" journalctl --no-pager --lines 20 --unit onceward || true
    fi >&2
    [ ! -s "$WORK/$n/pid" ] || kill -KILL "$(<"$WORK/$n/pid")" || true
  done
  wait
}
