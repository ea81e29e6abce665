{{- /*
An upgrade that is known to remove no pod needs no job, so it can mend a cluster that is down. A rollback uses the hooks as they were
rendered long before, so it always runs the job. The second run drains a pod that has restarted and joined again in between.
*/ -}}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "onceward.name" .) }}
{{- $mayShrink := or (not $live) (gt (int $live.spec.replicas) (int .Values.replicas)) }}
{{- $job := .Values.drainJob | default dict }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "onceward.name" . }}-drain
  labels: {{- include "onceward.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-rollback,post-rollback{{ if $mayShrink }},pre-upgrade,post-upgrade{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    {{- with $job.annotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  backoffLimit: 2
  template:
    metadata:
      labels: {{- include "onceward.labels" . | nindent 8 }}
      annotations: {{ $job.podAnnotations | default dict | toJson }}
    spec:
      {{- include "onceward.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: drain
          {{- include "onceward.container" (list . "drain.sh") | nindent 10 }}
            - { name: REPLICAS, value: "{{ int .Values.replicas }}" }
            - name: INSTALLED_SETTINGS
              valueFrom: { configMapKeyRef: { name: {{ include "onceward.name" . }}, key: onceward.toml, optional: true } }
          resources:
            requests: { cpu: 10m, memory: 64Mi }
