apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "onceward.name" . }}
  labels: {{- include "onceward.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "onceward.nodeLabels" . | nindent 6 }}
