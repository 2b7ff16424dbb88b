{{- define "breccia.selector" -}}
app.kubernetes.io/name: breccia
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "breccia.labels" -}}
{{ include "breccia.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* The domain in which each pod has a name. */}}
{{- define "breccia.domain" -}}
{{ .Release.Name }}-nodes.{{ .Release.Namespace }}.svc
{{- end }}

{{/* At most three pods are listed, so that adding more restarts none. */}}
{{- define "breccia.peers" -}}
{{- range $pod := until (min 3 .Values.nodes | int) -}}
{{ if $pod }},{{ end }}{{ $.Release.Name }}-{{ $pod }}.{{ include "breccia.domain" $ }}:7401
{{- end -}}
{{- end }}

{{/* The names by which clients reach the Service. */}}
{{- define "breccia.tlsNames" -}}
{{- $service := printf "%s.%s" .Release.Name .Release.Namespace -}}
{{- $names := list .Release.Name $service (print $service ".svc") (print $service ".svc.cluster.local") -}}
{{ concat $names (list "localhost") .Values.tlsNames | join "," }}
{{- end }}
