# shellcheck shell=sh disable=SC2154
# Drains the nodes whose numbers are above $REPLICAS. If this fails, Helm removes no pod.

# Argo CD runs the hooks of an upgrade before the first sync, too.
if [ -z "${INSTALLED_SETTINGS:-}" ]; then
  echo "The release is not installed yet, so no node has to be drained."
  exit
fi
if ! survey; then
  echo "None of the nodes 1 to 3 is ready, so it is unknown which nodes must be drained. The last one said: $status"
  exit 1
fi
awaited=$(echo "$status" | sed -n 's/^Node \([0-9]*\) is awaited .*/\1/p')
set --
for node in $(members) $awaited; do
  if [ "$node" -gt "$REPLICAS" ]; then set -- "$@" "$node"; fi
done
if [ $# -gt 0 ]; then exec onceward drain "$@"; fi
echo "No node has to be drained."
