# The image from `make image`, in a registry that the cluster can reach. Required.
image: ""
imagePullSecrets: []

# The number of nodes. Before you lower it, drain the last pod: see docs/deploy.md.
nodes: 3

# The memory limit of each pod, at least 1536. Half of it is the node's budget (--memory).
memoryMiB: 2048
# The requested processor time.
cpu: "1"

storage:
  size: 20Gi
  # By default, the cluster's default class.
  className: ""

# Whether two nodes may share a host. One host can then take a majority down with it.
allowSharedHosts: false

# An existing Secret whose key `secret` has at least 32 random bytes. By default, the chart creates
# one. Tools that only render the templates, such as Argo CD, need an existing one.
existingSecret: ""

# Additional names for the nodes' certificates, such as that of a load balancer.
tlsNames: []

# Further settings, as environment variables such as BRECCIA_BACKUP_URL, and the volumes that they need.
env: []
envFrom: []
volumes: []
volumeMounts: []

podAnnotations: {}
nodeSelector: {}
tolerations: []
