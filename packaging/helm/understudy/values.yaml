# docs/operating/kubernetes.md explains these values.

image:
  repository: understudy
  # If empty, the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# With a Secret, the chart runs only proxies, in front of the servers whose URLs are in the Secret's key `servers`.
# See docs/operating/hosted.md.
proxyOnly:
  secret: ""
  # Whether the Secret has a key `users`, with the roles that may log in.
  users: false

# The role and the database that a new cluster gets. The Secret RELEASE-app has their URL.
application:
  user: app
  database: app
  # Extensions for that database, such as [vector, pg_trgm]. Those added later are created too, and none is dropped.
  extensions: []

# More roles and databases, with the keys of docs/reference/declarations.md. A change replaces no pod. A role that logs
# in gets a Secret such as RELEASE-role-orders-app with its URL, unless `passwordSecret` names one of yours.
# Quote numbers and booleans in `settings`.
roles: {}
#  orders_owner: {}
#  orders_app: { connectionLimit: 40, settings: { statement_timeout: 5s, jit: "off" } }
databases: {}
#  orders: { owner: orders_owner, writers: [orders_app] }

# Understudy's settings, for members and proxies. See docs/reference/configuration.md.
settings: {}
#  postgres: { max_connections: 300 }
#  backups: { to: s3://bucket/prefix }

# Access rules in the format of pg_hba.conf. "" means no rules. With null, those of `understudy config access` apply.
# That command's later changes also stay until this value changes.
accessRules: null

# A Secret whose entry `key` has keys from `age-keygen`. Backups are encrypted with them, and `restore` reads with them.
backupKey:
  secret: ""

# A new release starts with the data of this archive. Ignored once the cluster exists.
restore:
  from: ""
  at: latest
  # True if that archive is not encrypted, although `backupKey` encrypts the new one.
  plain: false

tls:
  # More host names for the generated certificate of the Service, such as that of a load balancer.
  extraHosts: []
  # Your own Secrets with tls.crt, tls.key and ca.crt, such as cert-manager's. Those left empty are generated.
  # `server` is what clients see. The other three must come from one authority that signs nothing else.
  secrets: { server: "", member: "", proxy: "", etcd: "" }
clusterDomain: cluster.local

member:
  replicas: 3
  # With an empty className, the default storage class is used.
  storage: { size: 20Gi, className: "" }
  # PostgreSQL's memory settings are derived from the limit.
  resources:
    requests: { cpu: 250m, memory: 2Gi }
    limits: { memory: 2Gi }
  # With a name, that existing account is used.
  serviceAccount: { name: "", annotations: {} }
  env: []
  envFrom: []
  volumes: []
  volumeMounts: []
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podAnnotations: {}

# Members that only serve reads: no commit waits for them, and they never become the primary. They use the values of
# `member`.
readReplica:
  replicas: 0
  autoscaling:
    enabled: false
    minReplicas: 1
    maxReplicas: 5
    # Of member.resources.requests.cpu.
    targetCpuPercent: 70
    # A new replica copies all data, so short peaks should not cause one.
    behavior:
      scaleUp:
        stabilizationWindowSeconds: 120
        policies: [{ type: Pods, value: 1, periodSeconds: 300 }]
      scaleDown:
        stabilizationWindowSeconds: 900
        policies: [{ type: Pods, value: 1, periodSeconds: 300 }]

proxy:
  replicas: 2
  autoscaling:
    enabled: false
    minReplicas: 2
    maxReplicas: 10
    # Of proxy.resources.requests.cpu. A worker uses at most one core, so request no more cores than there are workers.
    targetCpuPercent: 70
    # Removing a proxy makes its clients reconnect.
    behavior:
      scaleDown:
        stabilizationWindowSeconds: 900
        policies: [{ type: Pods, value: 1, periodSeconds: 300 }]
  # How long a stopping proxy serves its clients after it has left the Service.
  shutdownDelaySeconds: 10
  service:
    type: ClusterIP
    # With ClientIP, an added proxy gets no connections from the application's running pods.
    # If empty, None, but ClientIP with proxyOnly, whose proxies need settings.proxy.peers to pass cancels on.
    sessionAffinity: ""
    annotations: {}
  resources:
    requests: { cpu: 250m, memory: 256Mi }
    limits: { memory: 1Gi }
  env: []
  envFrom: []
  volumes: []
  volumeMounts: []
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podAnnotations: {}

etcd:
  # Your own etcd, instead of the chart's three nodes. Set settings.cluster if several releases have the same name.
  # A new cluster refuses http:// endpoints, unless settings.etcd.allowInsecure is true.
  endpoints: []
  # For your own etcd over HTTPS: a Secret with a client's tls.crt and tls.key, and etcd's ca.crt.
  clientSecret: ""
  # The users of that etcd, each with the Secret that has its password. docs/security.md says what a proxy needs.
  # For example: { member: { user: db, secret: etcd-users, key: db }, proxy: { user: … } }
  logins: {}
  storage: { size: 4Gi, className: "" }
  resources:
    requests: { cpu: 100m, memory: 256Mi }
    limits: { memory: 1Gi }
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podAnnotations: {}

# At most one pod of each kind may be down for maintenance at a time.
podDisruptionBudget: true

# A PodMonitor and a PrometheusRule, with the labels that your Prometheus Operator selects.
monitoring:
  enabled: false
  labels: {}

networkPolicy:
  enabled: false
  # Peers that may connect to the proxies, in the format of a NetworkPolicy's `from`. If empty, every pod may.
  clients: []
  # Peers that may read the members' metrics and status. If empty, only the release's own pods may.
  monitoring: []
