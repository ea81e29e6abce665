# shellcheck shell=sh
# Applies the value `configuration`. Without --wait, Helm starts this job before the nodes are ready.

until survey; do
  echo "None of the nodes 1 to 3 is ready yet."
  sleep 2
done
exec onceward apply --file /etc/onceward/configuration/onceward.yaml --url "$ONCEWARD_URL" \
  --url "http://$(host 1):4001" --url "http://$(host 2):4001" --url "http://$(host 3):4001" \
  ${PRUNE:+--prune} ${FORCE:+--force}
