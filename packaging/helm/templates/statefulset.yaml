{{- $pod := include "breccia.pod" . }}
{{- $strategy := .Values.updateStrategy | default "RollingUpdate" }}
{{- $rollout := print $strategy $pod | sha256sum }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- if and $live (ne $strategy "OnDelete") (ne $rollout (dig "metadata" "annotations" "breccia/rollout" "" $live)) }}
{{- include "breccia.checkPods" (dict "release" .Release "count" (min $live.spec.replicas .Values.nodes)) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "breccia.labels" . | nindent 4 }}
  annotations: { breccia/rollout: {{ $rollout | quote }} }
spec:
  serviceName: {{ .Release.Name }}-nodes
  replicas: {{ .Values.nodes }}
  # No pod is ready before the others have started.
  podManagementPolicy: Parallel
  updateStrategy:
    type: {{ $strategy }}
    rollingUpdate: {{ ternary "null" "{ partition: 0 }" (eq $strategy "OnDelete") }}
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "breccia.selector" . | nindent 6 }}
  template: {{- $pod | nindent 4 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.storage.size | quote }} }
