apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "onceward.name" . }}
  labels: {{- include "onceward.labels" . | nindent 4 }}
data:
  onceward.toml: |
    # Variables of the pod set the rest.
    {{- .Values.settings | nindent 4 }}
    {{- range $name, $role := dict "admin" "admin" "api" "service" "metrics" "metrics" }}

    [[auth.tokens]]
    name = "{{ $name }}"
    role = "{{ $role }}"
    secret_file = "/etc/onceward/secrets/{{ $name }}.token"
    {{- end }}
    {{- range .Values.encryptionKeys }}

    [[webhooks.keys]]
    id = {{ int . }}
    secret_file = "/etc/onceward/secrets/webhooks-{{ int . }}.key"
    {{- end }}
