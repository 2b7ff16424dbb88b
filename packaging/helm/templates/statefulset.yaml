{{- if lt (int .Values.memoryMiB) 1536 }}
{{- fail "memoryMiB must be a number of at least 1536" }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "breccia.labels" . | nindent 4 }}
spec:
  serviceName: {{ .Release.Name }}-nodes
  replicas: {{ .Values.nodes }}
  # No pod is ready before the others have started.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "breccia.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "breccia.labels" . | nindent 8 }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      automountServiceAccountToken: false
      # The variables of a Service named breccia would look like settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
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
                matchLabels: {{- include "breccia.selector" . | nindent 18 }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "breccia.selector" . | nindent 14 }}
      containers:
        - name: breccia
          image: {{ required "set image to the image from `make image`, in your registry" .Values.image | quote }}
          args:
            - serve
            - --data=/var/lib/breccia/data
            - --http=0.0.0.0:7400
            - --resp=0.0.0.0:7379
            - --peer=0.0.0.0:7401
            - --advertise=$(POD_NAME).{{ include "breccia.domain" . }}
            - --peers={{ include "breccia.peers" . }}
            - --secret=/run/secrets/breccia/secret
            - {{ print "--tls-names=" (include "breccia.tlsNames" .) | quote }}
            - --memory={{ div .Values.memoryMiB 2 }}MiB
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            {{- range .Values.env }}
            - {{ toJson . }}
            {{- end }}
          envFrom: {{ toJson .Values.envFrom }}
          ports:
            - { name: https, containerPort: 7400 }
            - { name: redis, containerPort: 7379 }
            - { name: peer, containerPort: 7401 }
            - { name: gossip, containerPort: 7401, protocol: UDP }
          livenessProbe:
            httpGet: { scheme: HTTPS, port: https, path: /health/live }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { scheme: HTTPS, port: https, path: /health/ready }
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
            {{- range .Values.volumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: secret
          secret: { secretName: {{ .Values.existingSecret | default .Release.Name | quote }} }
        - name: tmp
          emptyDir: {}
        {{- range .Values.volumes }}
        - {{ toJson . }}
        {{- end }}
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
