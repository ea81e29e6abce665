{{- $any := ternary "[::]" "0.0.0.0" (has "IPv6" (.Values.ipFamilies | default list)) }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "onceward.name" . }}
  labels: {{- include "onceward.labels" . | nindent 4 }}
spec:
  # Nothing else depends on this number, so scaling restarts no pod.
  replicas: {{ int .Values.replicas }}
  ordinals: { start: 1 }
  serviceName: {{ include "onceward.name" . }}-peers
  # No node is ready without the others.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  # `kubectl scale` drains nothing, so it must not delete volumes.
  persistentVolumeClaimRetentionPolicy: { whenScaled: Retain, whenDeleted: Retain }
  selector:
    matchLabels: {{- include "onceward.nodeLabels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "onceward.nodeLabels" . | nindent 8 }}
      annotations:
        {{- $checksum := include (print .Template.BasePath "/settings.yaml") . | sha256sum }}
        {{- merge (dict "checksum/settings" $checksum) .Values.podAnnotations | toYaml | nindent 8 }}
    spec:
      {{- include "onceward.pod" . | nindent 6 }}
      # A node that stops finishes its calls to APIs and its deliveries, which take up to 30 s each by default.
      terminationGracePeriodSeconds: 90
      {{- $affinity := deepCopy (.Values.affinity | default dict) }}
      {{- if eq .Values.spread.hosts "DoNotSchedule" }}
      {{- /* A spread constraint alone allows two pods on a host once every host has one. */}}
      {{- $rule := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "onceward.nodeLabels" . | fromYaml)) }}
      {{- $anti := $affinity.podAntiAffinity | default dict }}
      {{- $rules := append ($anti.requiredDuringSchedulingIgnoredDuringExecution | default list) $rule }}
      {{- $_ := set $affinity "podAntiAffinity" (set $anti "requiredDuringSchedulingIgnoredDuringExecution" $rules) }}
      {{- end }}
      affinity: {{ toJson $affinity }}
      topologySpreadConstraints:
        {{- range $key, $unsatisfiable := dict "kubernetes.io/hostname" .Values.spread.hosts "topology.kubernetes.io/zone" .Values.spread.zones }}
        - topologyKey: {{ $key }}
          maxSkew: 1
          whenUnsatisfiable: {{ $unsatisfiable }}
          labelSelector:
            matchLabels: {{- include "onceward.nodeLabels" $ | nindent 14 }}
        {{- end }}
      containers:
        - name: onceward
          {{- include "onceward.container" (list . "node.sh") | nindent 10 }}
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            - { name: SETTINGS, value: /etc/onceward/settings/onceward.toml }
            # Commands that people run in a pod ask any node that is ready.
            - { name: ONCEWARD_URL, value: "http://{{ include "onceward.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:4001" }
            # The node must own its directory, and root owns the top of a volume.
            - { name: ONCEWARD_NODE__DATA_DIR, value: /var/lib/onceward/data }
            - { name: ONCEWARD_HTTP__LISTEN, value: "{{ $any }}:4001" }
            - { name: ONCEWARD_HTTP__DRAIN_MS, value: "{{ int .Values.drainMs }}" }
            - { name: ONCEWARD_PEERS__LISTEN, value: "{{ $any }}:4101" }
            - { name: ONCEWARD_PEERS__SECRET_FILE, value: /etc/onceward/secrets/peers.secret }
            - { name: ONCEWARD_CLUSTER__DATA_SHARDS, value: "{{ int .Values.dataShards }}" }
            - { name: ONCEWARD_CLUSTER__REPLICAS, value: "{{ int .Values.shardReplicas }}" }
            {{- if .Values.selfHealing }}
            - { name: ONCEWARD_CLUSTER__SELF_HEALING, value: "true" }
            {{- end }}
            {{- if .Values.gates.enabled }}
            - { name: ONCEWARD_GATES__LISTEN, value: "{{ $any }}:8000" }
            {{- end }}
            {{- if .Values.envoy.enabled }}
            - { name: ONCEWARD_ENVOY__LISTEN, value: "{{ $any }}:8081" }
            {{- end }}
            {{- if .Values.backup.to }}
            - { name: ONCEWARD_BACKUP__TO, value: {{ quote .Values.backup.to }} }
            - { name: ONCEWARD_BACKUP__EVERY_S, value: "{{ int .Values.backup.everySeconds }}" }
            - { name: ONCEWARD_BACKUP__KEEP, value: "{{ int .Values.backup.keep }}" }
            {{- end }}
          envFrom: {{ toJson .Values.envFrom }}
          {{- with .Values.restore }}
          {{- if .from }}
          args:
            - node.sh
            - {{ printf "--from=%s" .from | quote }}
            {{- if .backup }}
            - {{ printf "--backup=%s" .backup | quote }}
            {{- end }}
            {{- if .clusterId }}
            - {{ printf "--cluster-id=%s" .clusterId | quote }}
            {{- end }}
            {{- if eq (toString .doubtUnknownKeys) "false" }}
            - --doubt-unknown-keys=false
            {{- end }}
          {{- end }}
          {{- end }}
          ports:
            - { name: http, containerPort: 4001 }
            - { name: peers, containerPort: 4101 }
          # A rolling update goes on only when the node has caught up. No time is too long for that, and a restart would
          # not help.
          startupProbe:
            httpGet: { port: http, path: /readyz }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 1000000
          # After that, the pod stays in the Service without a quorum, because it still answers checks by
          # `on_unavailable`.
          readinessProbe:
            httpGet: { port: http, path: "/readyz?for=gates" }
            periodSeconds: 2
            timeoutSeconds: 2
          livenessProbe:
            httpGet: { port: http, path: /livez }
            timeoutSeconds: 5
            failureThreshold: 6
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/onceward }
            - { name: settings, mountPath: /etc/onceward/settings, readOnly: true }
            - { name: secrets, mountPath: /etc/onceward/secrets, readOnly: true }
            {{- range .Values.volumeMounts }}
            - {{ toJson . }}
            {{- end }}
      serviceAccountName: {{ quote .Values.serviceAccountName }}
      volumes:
        - name: settings
          configMap: { name: {{ include "onceward.name" . }} }
        - name: secrets
          # The mode is 0440.
          secret: { secretName: {{ include "onceward.secret" . | quote }}, defaultMode: 288 }
        {{- range .Values.volumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ quote .Values.storage.size }} }
