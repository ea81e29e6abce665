{{- /* These are the rules between values, which the schema can't explain. */ -}}
{{- if and .Chart.IsRoot (eq (toString .Values.enabled) "false") }}
{{- fail "enabled is only for the condition of a parent chart, and switches nothing off here" }}
{{- end }}
{{- if lt (int .Values.replicas) (int .Values.shardReplicas) }}
{{- fail (printf "shardReplicas is %d, so replicas must be at least that, not %d" (int .Values.shardReplicas) (int .Values.replicas)) }}
{{- end }}
{{- if and .Values.restore.from .Values.encryptionKeys (not .Values.existingSecret) }}
{{- fail "restore.from needs the keys that encrypted the backup: set existingSecret to the Secret of the former release" }}
{{- end }}
{{- range $name, $place := dict "backup.to" .Values.backup.to "restore.from" .Values.restore.from }}
{{- $isMounted := false }}
{{- range $.Values.volumeMounts }}
{{- $isMounted = or $isMounted (hasPrefix (printf "%s/" (trimSuffix "/" .mountPath)) (printf "%s/" $place)) }}
{{- end }}
{{- if and (hasPrefix "/" $place) (not $isMounted) }}
{{- fail (printf "%s is a directory, so it must be on a volume that all pods share: add one to volumes and volumeMounts" $name) }}
{{- end }}
{{- end }}
