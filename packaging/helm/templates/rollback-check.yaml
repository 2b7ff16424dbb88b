{{- if and (gt (int .Values.nodes) 1) (ne (toString .Values.updateStrategy) "OnDelete") }}
# A rollback renders no templates, so this hook stands in for the check in _rollout.tpl.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name | trunc 48 }}-rollback-check
  labels: {{- include "breccia.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      # With the labels of the nodes, the Services would select this pod.
      labels:
        app.kubernetes.io/name: breccia-rollback-check
        app.kubernetes.io/instance: {{ .Release.Name | quote }}
    spec:
      restartPolicy: Never
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ . | quote }}
      {{- end }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      securityContext:
        runAsNonRoot: true
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: probe
          image: {{ .Values.image | quote }}
          args:
            - probe
            {{- range $pod := until (sub .Values.nodes 1 | int) }}
            - {{ $.Release.Name }}-{{ $pod }}.{{ include "breccia.domain" $ }}:7400
            {{- end }}
          resources:
            requests: { cpu: 10m, memory: 128Mi }
            limits: { memory: 128Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
{{- end }}
