{{/* The name of the StatefulSet, and the beginning of all other names. */}}
{{- define "onceward.name" -}}
{{- $name := .Values.fullnameOverride | default .Release.Name -}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,51}$" $name) -}}
{{- fail "the name of the release, or fullnameOverride, becomes a host name: it must begin with a letter, and have at most 52 letters, digits and hyphens" -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{- define "onceward.secret" -}}
{{- .Values.existingSecret | default (include "onceward.name" .) -}}
{{- end }}

{{/* These labels are also selectors, which Kubernetes doesn't let an upgrade change. So they name no version. */}}
{{- define "onceward.labels" -}}
app.kubernetes.io/name: onceward
app.kubernetes.io/instance: {{ include "onceward.name" . | quote }}
{{- end }}

{{- define "onceward.nodeLabels" -}}
{{ include "onceward.labels" . }}
app.kubernetes.io/component: node
{{- end }}

{{- define "onceward.ipFamilies" -}}
{{- with .Values.ipFamilies }}
ipFamilies: {{ toJson . }}
ipFamilyPolicy: {{ if eq (len .) 1 }}SingleStack{{ else }}PreferDualStack{{ end }}
{{- end }}
{{- end }}

{{/* What the pods of the nodes and of the jobs have in common. */}}
{{- define "onceward.pod" -}}
automountServiceAccountToken: false
# The variables of a Service named onceward would look like settings.
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- end }}

{{/* A container that runs a file of scripts/. It takes a list of the context and the file's name, and ends within `env`. */}}
{{- define "onceward.container" -}}
{{- $script := last . -}}
{{- with first . -}}
{{- $repository := required "image.repository is missing: build the image, push it to your registry, and name it here" .Values.image.repository -}}
image: {{ printf "%s:%s" $repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
terminationMessagePolicy: FallbackToLogsOnError
command:
  - sh
  - -c
  - |
    {{- printf "%s\n%s" (.Files.Get "scripts/cluster.sh") (.Files.Get (printf "scripts/%s" $script)) | trim | nindent 4 }}
env:
  - name: NODE_HOST
    value: "{{ include "onceward.name" . }}-{id}.{{ include "onceward.name" . }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}"
  - name: ONCEWARD_TOKEN
    valueFrom: { secretKeyRef: { name: {{ include "onceward.secret" . | quote }}, key: admin.token{{ if eq $script "drain.sh" }}, optional: true{{ end }} } }
{{- end }}
{{- end }}
