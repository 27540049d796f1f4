# The name of the cluster in etcd.
cluster: main

image:
  repository: understudy
  tag: latest
  pullPolicy: IfNotPresent
imagePullSecrets: []

# An existing etcd cluster. It must accept certificates issued by the CA in `existingSecret`.
etcd:
  endpoints: ["https://etcd-0.etcd:2379", "https://etcd-1.etcd:2379", "https://etcd-2.etcd:2379"]

# The Secret with ca.crt, secrets.json, and POD.crt and POD.key for each pod. The notes printed by `helm install`
# explain how to create it.
existingSecret: understudy

# Understudy settings, shared by members and proxies. See docs/reference/configuration.md.
settings: {}
#  durability: quorum
#  postgres: { max_connections: 200, shared_buffers: 2GB }

member:
  replicas: 3
  storage:
    size: 20Gi
    # If empty, the default storage class is used.
    className: ""
  resources: {}
  #  requests: { cpu: "1", memory: 4Gi }
  #  limits: { memory: 4Gi }
  # The topology key that members are spread over. They never share a node, even if this is empty.
  spreadOver: topology.kubernetes.io/zone
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podAnnotations: {}

proxy:
  replicas: 2
  service:
    type: ClusterIP
    annotations: {}
  resources: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podAnnotations: {}

# At most one pod of each kind may be down for maintenance at a time.
podDisruptionBudget: true

networkPolicy:
  enabled: false
  # Peers that may connect to the proxies, in the format of a NetworkPolicy's `from`. If empty, every pod may.
  clients: []
  # Peers that may read the members' metrics and status. If empty, only the cluster's own pods may.
  monitoring: []
