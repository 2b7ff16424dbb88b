# Gives each pod its name, by which the others must reach it before it is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{- include "breccia.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "breccia.selector" . | nindent 4 }}
  ports:
    - { name: peer, port: 7401 }
    - { name: gossip, port: 7401, protocol: UDP }
---
# Sends clients to the pods that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "breccia.labels" . | nindent 4 }}
spec:
  selector: {{- include "breccia.selector" . | nindent 4 }}
  ports:
    - { name: https, port: 7400 }
    - { name: redis, port: 7379 }
    - { name: redis-single, port: 6379 }
    - { name: postgres, port: 5432 }
