# shellcheck shell=sh
# Runs the node whose number ends the name of the pod. Nodes 1 to 3 found the cluster, and the others join it.

id=${POD_NAME##*-}
entry() { echo "{ id = $1, http_address = '$(host "$1"):4001', peer_address = '$(host "$1"):4101' }"; }
knows_cluster() { onceward status --url "http://$(host "$1"):4001" 2>&1 | grep -q ' nodes are up'; }
is_member() { members | grep -qx "$id"; }

export ONCEWARD_NODE__ID="$id"
# A node that joins names two founders, too. So it dials them, and logs why they refuse it if it has lost its volume.
ONCEWARD_CLUSTER__NODES="[$(entry 1), $(entry 2), $(entry $((id > 3 ? id : 3)))]"
export ONCEWARD_CLUSTER__NODES
if [ -n "$ZONE" ]; then export ONCEWARD_NODE__ZONE="$ZONE"; fi

if [ "$id" -eq 1 ]; then
  # The arguments name a backup, if there are any. A lost volume must not bring it back beside a cluster that exists.
  if [ $# -gt 0 ] && ! knows_cluster 2 && ! knows_cluster 3; then
    onceward restore --if-empty --config "$SETTINGS" "$@"
  fi
  # This changes nothing if the cluster exists, even if this volume is new.
  onceward init --config "$SETTINGS"
elif [ "$id" -gt 3 ]; then
  # Volumes outlive their pods, so this one may be from before a scale-down. Its data is kept, but never used again.
  if [ -d "$ONCEWARD_NODE__DATA_DIR" ] && survey && ! is_member; then
    former=$(mktemp -d "$ONCEWARD_NODE__DATA_DIR-former-XXXXXX")
    mv -T "$ONCEWARD_NODE__DATA_DIR" "$former"
    echo "Node $id is no member of the cluster, so it starts empty. Its former data is in $former, which you may delete."
  fi
  # A member must not ask to join, because that would end its draining.
  until survey && { is_member || onceward join "$id" "$(host "$id"):4101" --no-wait; }; do sleep 1; done &
fi
exec onceward start --config "$SETTINGS"
