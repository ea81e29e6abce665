{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "onceward.name" . }}
  labels: {{ merge (include "onceward.labels" . | fromYaml) .Values.serviceMonitor.labels | toJson }}
spec:
  # The alerts of cluster/monitoring expect job="onceward".
  jobLabel: app.kubernetes.io/name
  # This is the Service of the peers, which also has the nodes that are not ready.
  selector:
    matchLabels: {{- include "onceward.nodeLabels" . | nindent 6 }}
  endpoints:
    - port: http
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval }}
      relabelings:
        - { targetLabel: onceward_cluster, replacement: {{ printf "%s/%s" .Release.Namespace .Release.Name | quote }} }
      authorization:
        credentials: { name: {{ include "onceward.secret" . | quote }}, key: metrics.token }
{{- end }}
