{{- /* As a hook of the installation, the Secret is never changed or deleted by an upgrade, a rollback or an uninstallation. */ -}}
{{- if not (or .Values.existingSecret (lookup "v1" "Secret" .Release.Namespace (include "onceward.secret" .))) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "onceward.secret" . }}
  labels: {{- include "onceward.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install
stringData:
  {{- range list "peers.secret" "admin.token" "api.token" "metrics.token" }}
  {{ . }}: {{ randAlphaNum 43 | quote }}
  {{- end }}
  {{- range .Values.encryptionKeys }}
  webhooks-{{ int . }}.key: {{ randAlphaNum 43 | quote }}
  {{- end }}
{{- end }}
