{{- if not .Values.existingSecret }}
{{- $stored := lookup "v1" "Secret" .Release.Namespace .Release.Name }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "breccia.labels" . | nindent 4 }}
data:
  # An upgrade keeps the secret that the running pods have.
  secret: {{ dig "data" "secret" (randAlphaNum 48 | b64enc) $stored }}
{{- end }}
