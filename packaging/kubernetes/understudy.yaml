# Three members and two proxies on an etcd that is there already: the chart in ../helm with its defaults, by ../helm/render.sh. Never applied to a real cluster; see ../README.md.
# First the certificates, one for each pod, and a Secret of them all. etcd must take those of the same authority:
#   members=$(printf 'understudy-member-%s.understudy-members,' 0 1 2) proxies=$(printf 'understudy-proxy-%s.understudy,' 0 1)
#   understudy init --etcd etcd-0.etcd,etcd-1.etcd,etcd-2.etcd --members "$members" --proxies "$proxies" --out machines
#   for each in machines/understudy-*; do pod=$(basename "$each" | cut -d. -f1); files="$files --from-file=$pod.crt=$each/machine.crt --from-file=$pod.key=$each/machine.key"; done
#   kubectl create secret generic understudy --from-file=machines/ca/ca.crt --from-file=machines/ca/secrets.json $files
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: understudy-member
  labels:
    app.kubernetes.io/name: understudy
    app.kubernetes.io/instance: understudy
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: understudy
      app.kubernetes.io/instance: understudy
      app.kubernetes.io/component: member
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: understudy-proxy
  labels:
    app.kubernetes.io/name: understudy
    app.kubernetes.io/instance: understudy
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: understudy
      app.kubernetes.io/instance: understudy
      app.kubernetes.io/component: proxy

---
apiVersion: v1
kind: ConfigMap
metadata:
  name: understudy
  labels:
    app.kubernetes.io/name: understudy
    app.kubernetes.io/instance: understudy
data:
  member.yaml: |
    host: __HOST__
    httpHost: 0.0.0.0
    httpTls: machine
    cluster: main
    data: /var/lib/understudy/data
    etcd:
      ca: /etc/understudy-secret/ca.crt
      cert: /etc/understudy-secret/__POD__.crt
      endpoints:
      - https://etcd-0.etcd:2379
      - https://etcd-1.etcd:2379
      - https://etcd-2.etcd:2379
      key: /etc/understudy-secret/__POD__.key
    machineTls:
      ca: /etc/understudy-secret/ca.crt
      cert: /etc/understudy-secret/__POD__.crt
      key: /etc/understudy-secret/__POD__.key
    name: __NAME__
    secrets: /etc/understudy-secret/secrets.json
  proxy.yaml: |
    host: 0.0.0.0
    cluster: main
    data: /var/lib/understudy/data
    etcd:
      ca: /etc/understudy-secret/ca.crt
      cert: /etc/understudy-secret/__POD__.crt
      endpoints:
      - https://etcd-0.etcd:2379
      - https://etcd-1.etcd:2379
      - https://etcd-2.etcd:2379
      key: /etc/understudy-secret/__POD__.key
    machineTls:
      ca: /etc/understudy-secret/ca.crt
      cert: /etc/understudy-secret/__POD__.crt
      key: /etc/understudy-secret/__POD__.key
    name: __NAME__
    secrets: /etc/understudy-secret/secrets.json

---
apiVersion: v1
kind: Service
metadata:
  name: understudy-members
  labels:
    app.kubernetes.io/name: understudy
    app.kubernetes.io/instance: understudy
spec:
  clusterIP: None
  # Members find each other before they are ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: understudy
    app.kubernetes.io/instance: understudy
    app.kubernetes.io/component: member
  ports:
    - { name: postgresql, port: 5433 }
    - { name: api, port: 8008 }
---
# What applications connect to.
apiVersion: v1
kind: Service
metadata:
  name: understudy
  labels:
    app.kubernetes.io/name: understudy
    app.kubernetes.io/instance: understudy
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: understudy
    app.kubernetes.io/instance: understudy
    app.kubernetes.io/component: proxy
  ports:
    - { name: postgresql, port: 5432 }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: understudy-member
  labels:
    app.kubernetes.io/name: understudy
    app.kubernetes.io/instance: understudy
spec:
  serviceName: understudy-members
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: understudy
      app.kubernetes.io/instance: understudy
      app.kubernetes.io/component: member
  template:
    metadata:
      labels:
        app.kubernetes.io/name: understudy
        app.kubernetes.io/instance: understudy
        app.kubernetes.io/component: member
      annotations:
        # Members take new settings at their next start.
        checksum/config: f854a59cd796c21ba9c5281b85c3510ad4569a4df3d2cf12b75adfe3501886f3
    spec:
      terminationGracePeriodSeconds: 60
      # Modes of the data are widened once, not at each start; PostgreSQL's own are put right again by the member.
      securityContext:
        { runAsNonRoot: true, runAsUser: 999, runAsGroup: 999, fsGroup: 999, fsGroupChangePolicy: OnRootMismatch }

      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: understudy
                  app.kubernetes.io/instance: understudy
                  app.kubernetes.io/component: member
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: understudy
              app.kubernetes.io/instance: understudy
              app.kubernetes.io/component: member
      containers:
        - name: member
          image: understudy:latest
          imagePullPolicy: IfNotPresent
          command: ["sh", "-c"]
          # The first pod is the member n1: names of members are letters and digits.
          args:
            - >-
              sed "s/__NAME__/n$(( ${HOSTNAME##*-} + 1 ))/; s/__HOST__/$HOSTNAME.understudy-members/; s/__POD__/$HOSTNAME/" /etc/understudy/member.yaml > /tmp/member.yaml &&
              exec understudy member --config /tmp/member.yaml
          ports:
            - { name: postgresql, containerPort: 5433 }
            - { name: api, containerPort: 8008 }
          readinessProbe:
            # The kubelet asks by HTTPS and does not verify whom.
            httpGet: { path: /readiness, port: api, scheme: HTTPS }
            periodSeconds: 2
          # A member lives while etcd is away, also one that has just begun.
          livenessProbe:
            httpGet: { path: /liveness, port: api, scheme: HTTPS }
            periodSeconds: 10
            failureThreshold: 6
          volumeMounts:
            - { name: data, mountPath: /var/lib/understudy }
            - { name: config, mountPath: /etc/understudy }
            - { name: secret, mountPath: /etc/understudy-secret, readOnly: true }
      volumes:
        - name: config
          configMap: { name: understudy }
        - name: secret
          secret: { secretName: understudy, defaultMode: 0440 }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: ["ReadWriteOnce"]
        resources: { requests: { storage: 20Gi } }

---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: understudy-proxy
  labels:
    app.kubernetes.io/name: understudy
    app.kubernetes.io/instance: understudy
spec:
  serviceName: understudy
  replicas: 2
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: understudy
      app.kubernetes.io/instance: understudy
      app.kubernetes.io/component: proxy
  template:
    metadata:
      labels:
        app.kubernetes.io/name: understudy
        app.kubernetes.io/instance: understudy
        app.kubernetes.io/component: proxy
      annotations:
        checksum/config: f854a59cd796c21ba9c5281b85c3510ad4569a4df3d2cf12b75adfe3501886f3
    spec:
      terminationGracePeriodSeconds: 30
      securityContext: { runAsNonRoot: true, runAsUser: 999, runAsGroup: 999, fsGroup: 999 }

      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: understudy
                    app.kubernetes.io/instance: understudy
                    app.kubernetes.io/component: proxy
      containers:
        - name: proxy
          image: understudy:latest
          imagePullPolicy: IfNotPresent
          command: ["sh", "-c"]
          args:
            - >-
              sed "s/__NAME__/p$(( ${HOSTNAME##*-} + 1 ))/; s/__POD__/$HOSTNAME/" /etc/understudy/proxy.yaml > /tmp/proxy.yaml &&
              exec understudy proxy --config /tmp/proxy.yaml
          ports:
            - { name: postgresql, containerPort: 5432 }
          readinessProbe:
            tcpSocket: { port: postgresql }
            periodSeconds: 2
          volumeMounts:
            - { name: data, mountPath: /var/lib/understudy }
            - { name: config, mountPath: /etc/understudy }
            - { name: secret, mountPath: /etc/understudy-secret, readOnly: true }
      volumes:
        - name: data
          emptyDir: {}
        - name: config
          configMap: { name: understudy }
        - name: secret
          secret: { secretName: understudy, defaultMode: 0440 }
