# shellcheck shell=sh
# The scripts of the nodes and of the jobs begin with this. Kubernetes would turn two dollar signs into one, so none has
# them.
set -eu

# Prints the host name of node $1.
host() { echo "$NODE_HOST" | sed "s/{id}/$1/"; }

# Finds a founding node that is ready, because only such a node is sure to know the members. Puts its `onceward status`
# into $status, and lets further commands ask it. Fails if there is none.
survey() {
  for founder in 1 2 3; do
    ONCEWARD_URL="http://$(host "$founder"):4001"
    export ONCEWARD_URL
    status=$(onceward status 2>&1) || true
    if echo "$status" | grep -Eq "^$founder  +[^ ]+  +up  "; then return 0; fi
  done
  return 1
}

# Prints the numbers of the members that the last survey has found.
members() { echo "$status" | sed -n 's/^\([0-9][0-9]*\)  .*/\1/p'; }
