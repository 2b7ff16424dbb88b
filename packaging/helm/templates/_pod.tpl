{{/* A pod without a CPU limit sees all cores of its host, however few it has requested. */}}
{{- define "breccia.threads" -}}
{{- $cpu := toString .Values.cpu }}
{{- $cores := divf (trimSuffix "m" $cpu) (ternary 1000 1 (hasSuffix "m" $cpu)) }}
{{- .Values.threads | default (max 2 (ceil $cores)) }}
{{- end }}

{{/* The pod template of the nodes. */}}
{{- define "breccia.pod" -}}
{{- if lt (int .Values.memoryMiB) 1536 }}
{{- fail "memoryMiB must be a number of at least 1536" }}
{{- end }}
{{- /* With --reuse-values, a release from an older chart lacks these groups. */}}
{{- $backup := .Values.backup | default dict }}
{{- $restore := .Values.restore | default dict }}
{{- $zones := .Values.zones | default dict }}
{{- $hasZones := eq (toString $zones.enabled) "true" }}
{{- if and $hasZones (not $zones.fieldPath) (semverCompare "<1.35.0-0" .Capabilities.KubeVersion.Version) }}
{{- fail "zones.enabled needs Kubernetes 1.35, or zones.fieldPath: see docs/zones.md" }}
{{- end }}
{{- if and $restore.backup (or (not $restore.url) (lt (int64 $restore.backup) 1)) }}
{{- fail "restore.backup must be the number of a backup, and needs restore.url" }}
{{- end }}
{{- $host := ternary "[::]" "0.0.0.0" (eq (toString .Values.ipv6) "true") -}}
metadata:
  labels: {{- include "breccia.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.podAnnotations }}
spec:
  {{- with .Values.serviceAccountName }}
  serviceAccountName: {{ . | quote }}
  {{- end }}
  automountServiceAccountToken: false
  # The variables of a Service named breccia would look like settings.
  enableServiceLinks: false
  terminationGracePeriodSeconds: 90
  imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
  nodeSelector: {{ toJson .Values.nodeSelector }}
  tolerations: {{ toJson .Values.tolerations }}
  securityContext:
    runAsNonRoot: true
    fsGroup: 10001
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: { type: RuntimeDefault }
  {{- if not .Values.allowSharedHosts }}
  affinity:
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels: {{- include "breccia.selector" . | nindent 14 }}
  {{- end }}
  topologySpreadConstraints:
    - topologyKey: topology.kubernetes.io/zone
      maxSkew: 1
      whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" $hasZones }}
      labelSelector:
        matchLabels: {{- include "breccia.selector" . | nindent 10 }}
  containers:
    - name: breccia
      image: {{ required "set image to the image from `make image`, in your registry" .Values.image | quote }}
      args:
        - serve
        - --data=/var/lib/breccia/data
        - --http={{ $host }}:7400
        - --resp={{ $host }}:7379
        - --resp-standalone={{ $host }}:6379
        - --postgres={{ $host }}:5432
        - --peer={{ $host }}:7401
        - --advertise=$(POD_NAME).{{ include "breccia.domain" . }}
        - --peers={{ include "breccia.peers" . }}
        - --secret=/run/secrets/breccia/secret
        - {{ print "--tls-names=" (include "breccia.tlsNames" .) | quote }}
        {{- range .Values.corsOrigins }}
        - {{ print "--cors-origins=" . | quote }}
        {{- end }}
        - --memory={{ div .Values.memoryMiB 2 }}MiB
        {{- with $restore.url }}
        - {{ print "--restore=" . | quote }}
        - --restore-nodes={{ int $.Values.nodes }}
        {{- end }}
        {{- with $restore.backup }}
        - --backup={{ int64 . }}
        {{- end }}
      env:
        - name: POD_NAME
          valueFrom: { fieldRef: { fieldPath: metadata.name } }
        {{- if not (contains `"name":"BRECCIA_THREADS"` (toJson .Values.env)) }}
        - { name: BRECCIA_THREADS, value: {{ include "breccia.threads" . | quote }} }
        {{- end }}
        {{- if $hasZones }}
        - name: BRECCIA_ZONE
          valueFrom:
            fieldRef:
              fieldPath: {{ $zones.fieldPath | default "metadata.labels['topology.kubernetes.io/zone']" | quote }}
        {{- end }}
        {{- with $backup.url }}
        - { name: BRECCIA_BACKUP_URL, value: {{ . | quote }} }
        {{- end }}
        {{- if $backup.keySecret }}
        - { name: BRECCIA_BACKUP_KEY, value: /run/secrets/breccia-backup/key }
        {{- end }}
        {{- range .Values.env }}
        - {{ toJson . }}
        {{- end }}
      envFrom: {{ toJson .Values.envFrom }}
      ports:
        - { name: https, containerPort: 7400 }
        - { name: redis, containerPort: 7379 }
        - { name: redis-single, containerPort: 6379 }
        - { name: postgres, containerPort: 5432 }
        - { name: peer, containerPort: 7401 }
        - { name: gossip, containerPort: 7401, protocol: UDP }
      {{- if semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version }}
      # New connections arrive until every proxy has learned that the pod is terminating.
      lifecycle:
        preStop: { sleep: { seconds: 5 } }
      {{- end }}
      # This also succeeds during a restore, which can take hours.
      livenessProbe:
        httpGet: { scheme: HTTPS, port: https, path: /health/live }
        timeoutSeconds: 5
        failureThreshold: 6
      # With /health/ready, one unavailable shard would remove every pod from the Service.
      readinessProbe:
        httpGet: { scheme: HTTPS, port: https, path: /health/serving }
        periodSeconds: 3
        timeoutSeconds: 3
      resources:
        requests: { cpu: {{ .Values.cpu | quote }}, memory: {{ int .Values.memoryMiB }}Mi }
        limits: { memory: {{ int .Values.memoryMiB }}Mi }
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: { drop: [ALL] }
      volumeMounts:
        - { name: data, mountPath: /var/lib/breccia }
        - { name: secret, mountPath: /run/secrets/breccia, readOnly: true }
        - { name: tmp, mountPath: /tmp }
        {{- if $backup.keySecret }}
        - { name: breccia-backup-key, mountPath: /run/secrets/breccia-backup, readOnly: true }
        {{- end }}
        {{- range .Values.volumeMounts }}
        - {{ toJson . }}
        {{- end }}
  volumes:
    - name: secret
      secret: { secretName: {{ .Values.existingSecret | default .Release.Name | quote }} }
    - name: tmp
      emptyDir: {}
    {{- with $backup.keySecret }}
    - name: breccia-backup-key
      secret: { secretName: {{ . | quote }} }
    {{- end }}
    {{- range .Values.volumes }}
    - {{ toJson . }}
    {{- end }}
{{- end }}
