{{- if .Values.configuration }}
{{- $job := .Values.applyJob | default dict }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "onceward.name" . }}-apply
  labels: {{- include "onceward.labels" . | nindent 4 }}
data:
  onceward.yaml: {{ kindIs "string" .Values.configuration | ternary .Values.configuration (toYaml .Values.configuration) | toJson }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "onceward.name" . }}-apply
  labels: {{- include "onceward.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation
    {{- with $job.annotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  # Pods that are being replaced may still have older settings, which refuse the configuration.
  backoffLimit: 4
  activeDeadlineSeconds: 1800
  template:
    metadata:
      labels: {{- include "onceward.labels" . | nindent 8 }}
      annotations: {{ $job.podAnnotations | default dict | toJson }}
    spec:
      {{- include "onceward.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: apply
          {{- include "onceward.container" (list . "apply.sh") | nindent 10 }}
            - { name: PRUNE, value: {{ $job.prune | default false | ternary "yes" "" | quote }} }
            - { name: FORCE, value: {{ $job.force | default false | ternary "yes" "" | quote }} }
          envFrom: {{ $job.envFrom | default list | toJson }}
          volumeMounts:
            - { name: configuration, mountPath: /etc/onceward/configuration, readOnly: true }
          resources:
            requests: { cpu: 10m, memory: 64Mi }
      volumes:
        - { name: configuration, configMap: { name: {{ include "onceward.name" . }}-apply } }
{{- end }}
