{{- if not .Values.proxyOnly.secret }}
{{- if not .Values.etcd.endpoints }}
{{- $values := .Values.etcd }}
{{- $peers := list }}
{{- /* Each node has a Service, whose address stays the same when the pod is replaced. */}}
{{- range until 3 }}
{{- $pod := printf "%s-etcd-%d" $.Release.Name . }}
{{- $peers = append $peers (printf "%s=https://%s:2380" $pod $pod) }}
apiVersion: v1
kind: Service
metadata: {{- include "understudy.metadata" (list $ (printf "etcd-%d" .)) | nindent 2 }}
spec:
  publishNotReadyAddresses: true
  selector: { statefulset.kubernetes.io/pod-name: {{ $pod }} }
  ports: [{ name: client, port: 2379 }, { name: peer, port: 2380 }]
---
{{- end }}
{{- $tls := dict "ca" "ca.crt" "cert" "tls.crt" "key" "tls.key" }}
{{- $endpoints := include "understudy.etcdEndpoints" . | fromJsonArray }}
{{- $task := dict "kind" "etcd" "name" "$(POD)" "peerUrl" "https://$(POD):2380" "endpoints" $endpoints "tls" $tls "passwordFile" "etcd-root.password" }}
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "understudy.metadata" (list . "etcd") | nindent 2 }}
spec:
  serviceName: {{ .Release.Name }}-etcd
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "understudy.selector" (list . "etcd") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "understudy.selector" (list . "etcd") | nindent 8 }}
      {{- with $values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "understudy.pod" (list . $values) | nindent 6 }}
      {{- include "understudy.spread" (list . "etcd") | nindent 6 }}
      automountServiceAccountToken: false
      containers:
        - name: etcd
          {{- include "understudy.container" (list . $values) | nindent 10 }}
          env: [{ name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }]
          command: [tini, --, sh, -ec]
          {{- /* A peer connects from its pod's address, which its certificate cannot name. The flag that allows this
                 has the prefix `experimental-` up to etcd 3.5, either name in 3.6, and no prefix from 3.7 on. */}}
          args:
            - |
              data=/var/lib/postgresql/etcd state=existing
              [ -d $data/member/wal ] || state=`understudy machine chart-task --task {{ toJson $task | squote }}`
              skip_san=peer-skip-client-san-verification
              etcd --$skip_san --version >/dev/null 2>&1 || skip_san=experimental-$skip_san
              exec etcd --name $POD --data-dir $data --logger zap --log-level warn \
                --initial-cluster {{ join "," $peers }} \
                --initial-cluster-state $state --initial-cluster-token {{ .Release.Name }} \
                --listen-client-urls https://0.0.0.0:2379 --advertise-client-urls https://$POD:2379 \
                --listen-peer-urls https://0.0.0.0:2380 --initial-advertise-peer-urls https://$POD:2380 \
                --listen-metrics-urls http://0.0.0.0:2381 \
                --client-cert-auth --trusted-ca-file ca.crt --cert-file tls.crt --key-file tls.key \
                --peer-client-cert-auth --peer-trusted-ca-file etcd-peer-ca.crt \
                --peer-cert-file etcd-peer.crt --peer-key-file etcd-peer.key \
                --$skip_san \
                --bcrypt-cost 4 --pre-vote --auto-compaction-retention 10m --snapshot-count 10000
          readinessProbe: { httpGet: { path: /health, port: 2381 }, periodSeconds: 2, timeoutSeconds: 2 }
          livenessProbe: { httpGet: { path: /metrics, port: 2381 }, timeoutSeconds: 5, failureThreshold: 12 }
          volumeMounts:
            - { name: data, mountPath: /var/lib/postgresql }
            - { name: files, mountPath: /etc/understudy }
      volumes:
        - name: files
          projected:
            defaultMode: 0440
            sources:
              - secret: { name: {{ include "understudy.tlsSecret" (list . "etcd") }} }
              - secret: { name: {{ .Release.Name }}-etcd }
  {{- include "understudy.claim" $values.storage | nindent 2 }}
{{- end }}
{{- end }}
