apiVersion: v1
kind: Service
metadata:
  name: {{ include "onceward.name" . }}
  labels: {{- include "onceward.labels" . | nindent 4 }}
spec:
  {{- include "onceward.ipFamilies" . | nindent 2 }}
  selector: {{- include "onceward.nodeLabels" . | nindent 4 }}
  ports:
    - { name: http, port: 4001 }
    {{- if .Values.gates.enabled }}
    - { name: gates, port: 8000 }
    {{- end }}
    {{- if .Values.envoy.enabled }}
    - { name: envoy, port: 8081, appProtocol: grpc }
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "onceward.name" . }}-peers
  labels: {{- include "onceward.nodeLabels" . | nindent 4 }}
spec:
  {{- include "onceward.ipFamilies" . | nindent 2 }}
  clusterIP: None
  # A node becomes ready only after it has reached the others.
  publishNotReadyAddresses: true
  selector: {{- include "onceward.nodeLabels" . | nindent 4 }}
  ports:
    - { name: http, port: 4001 }
    - { name: peers, port: 4101 }
