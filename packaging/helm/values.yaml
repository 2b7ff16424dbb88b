# The image from `make image`, in a registry that the cluster can reach. Required.
image: ""
imagePullSecrets: []

# The number of nodes. Before you lower it, drain the last pod: see docs/deploy.md.
nodes: 3

# The memory limit of each pod, at least 1536. Half of it is the node's budget (--memory).
memoryMiB: 2048
# The requested processor time.
cpu: "1"
# The node's --threads, which also decides the shards of a new cluster. By default, `cpu` rounded up,
# and at least 2.
threads: ""

# With OnDelete, a pod changes only when you delete it: see "Roll out with a pod down" in docs/deploy.md.
updateStrategy: RollingUpdate

storage:
  # To change this later, see "Grow the volumes" in docs/deploy.md.
  size: 20Gi
  # By default, the cluster's default class.
  className: ""

# Whether two nodes may share a host. One host can then take a majority down with it.
allowSharedHosts: false

zones:
  # Whether each node gets the zone of its host as --zone: see "Kubernetes" in docs/zones.md.
  enabled: false
  # The pod's label or annotation that has the zone. By default, the label that Kubernetes 1.35 and
  # later copy from the host: metadata.labels['topology.kubernetes.io/zone'].
  fieldPath: ""

# An existing Secret whose key `secret` has at least 32 random bytes. By default, the chart creates
# one. Tools that only render the templates, such as Argo CD, need an existing one.
existingSecret: ""

# Additional names for the nodes' certificates, such as that of a load balancer.
tlsNames: []

# The origins whose web pages may call the nodes, such as https://app.example.com.
corsOrigins: []

# Whether the nodes listen on IPv6. Set this if IPv6 is the cluster's only or primary address family.
ipv6: false

# An existing ServiceAccount for the pods, such as one with an IAM role for backups.
serviceAccountName: ""

backup:
  # Where backups are stored, such as s3://BUCKET/PREFIX.
  url: ""
  # An existing Secret whose key `key` has the file from `breccia backup key`. A restore uses it too.
  keySecret: ""

restore:
  # The store from which a new cluster is restored. Later starts ignore it.
  url: ""
  # The number of the backup. By default, the newest.
  backup: ""

# Further settings, as environment variables such as AWS_REGION, and the volumes that they need.
env: []
envFrom: []
volumes: []
volumeMounts: []

podAnnotations: {}
nodeSelector: {}
tolerations: []
