# docs/runbook/kubernetes.md explains how to install, upgrade and scale.

image:
  # Where you have pushed the image that cluster/package/Containerfile builds. This is required.
  repository: ""
  # The default is the version of the chart.
  tag: ""
  pullPolicy: IfNotPresent
  # Like [{ name: my-registry }].
  pullSecrets: []

# The name of the StatefulSet, its Service and the others, instead of that of the release. Set it if this is a subchart.
# A later change makes a new cluster.
fullnameOverride: ""

# The number of nodes (3 to 32). New nodes join by themselves, and an upgrade drains those that it removes.
replicas: 3
# The number of data shards (1 to 64). It can't be changed after the installation.
dataShards: 8
# The replicas of each data shard: 3 or 5. After the installation, only `onceward replicas` changes the number.
shardReplicas: 3
# A node whose volume is lost or damaged replaces its data without `onceward replace`.
selfHealing: false

# More settings for all nodes, as TOML. The chart sets node.id, node.data_dir, cluster.nodes, the addresses to listen
# on, the secret of the peers, and what other values of this file stand for.
settings: ""
# settings: |
#   [webhooks]
#   https_only = true

# Policies, gates and the like, as docs/configuration.md describes them. A job applies them after each installation,
# upgrade and rollback. This may also be the text of a file: --set-file configuration=onceward.yaml
configuration: null
applyJob:
  # Deletes what the cluster has in the sections of `configuration`, and that doesn't list.
  prune: false
  # Also makes the changes that are hazards.
  force: false
  # The variables for references like ${STRIPE_SECRET}. Like [{ secretRef: { name: stripe } }].
  envFrom: []
  annotations: {}
  podAnnotations: {}

# A Secret of your own, with the keys peers.secret, admin.token, api.token, metrics.token, and webhooks-ID.key for each
# of encryptionKeys. Without it, `helm install` makes one. Tools that only run `helm template` need your own.
existingSecret: ""
# The ids of the keys that encrypt the secrets of endpoints. The first one encrypts. Add a further key to the Secret
# before you name it.
encryptionKeys: [1]

# The volume of each node. Kubernetes doesn't let an upgrade change these.
storage:
  size: 10Gi
  # The default is the default class of Kubernetes.
  className: ""

backup:
  # s3://bucket/prefix, or a directory on a volume that all pods share. Without it, there are no scheduled backups.
  to: ""
  everySeconds: 3600
  # How many scheduled backups are kept.
  keep: 24

# With `from`, a new release begins with the data of a backup.
restore:
  from: ""
  # The id of the backup. The default is the newest.
  backup: ""
  # The id of the cluster, in quotes, if the place has backups of several.
  clusterId: ""
  # Idempotency keys that the backup doesn't know are indeterminate, until you end that. With false, for drills, they
  # run again.
  doubtUnknownKeys: true

# Gates listen on port 8000. Name their upstreams in `settings`.
gates:
  enabled: false
# Envoy's rate limit service listens on port 8081.
envoy:
  enabled: false

# This needs the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}

spread:
  # DoNotSchedule: each pod needs a host of its own, and is Pending without one. ScheduleAnyway lets pods share a host,
  # whose loss can then stop the cluster. That is for tests, as on kind or minikube.
  hosts: DoNotSchedule
  # What happens to a pod that can't be spread evenly over the zones: ScheduleAnyway or DoNotSchedule.
  zones: ScheduleAnyway
# How long a stopping pod still takes requests, so that Kubernetes can take it out of the Service (0 to 60000).
drainMs: 5000
# The domain of the names of Services.
clusterDomain: cluster.local
# The families of the Services, like [IPv6] or [IPv4, IPv6]. With IPv6 among them, the nodes listen on both.
ipFamilies: []

# The job that drains nodes before their pods are removed. A sidecar would keep it from ending.
drainJob:
  annotations: {}
  # Like { sidecar.istio.io/inject: "false" }.
  podAnnotations: {}

# The rest goes into the pods as it is.
resources:
  requests: { cpu: 500m, memory: 512Mi }
# Like [{ secretRef: { name: s3 } }], for a Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
envFrom: []
volumes: []
volumeMounts: []
serviceAccountName: default
podAnnotations: {}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
nodeSelector: {}
tolerations: []
affinity: {}
