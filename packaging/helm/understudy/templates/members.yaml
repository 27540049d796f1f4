apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}-member
  labels: {{- include "understudy.allLabels" . | nindent 4 }}
spec:
  serviceName: {{ .Release.Name }}-members
  replicas: {{ .Values.member.replicas }}
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "understudy.labels" . | nindent 6 }}
      app.kubernetes.io/component: member
  template:
    metadata:
      labels:
        {{- include "understudy.labels" . | nindent 8 }}
        app.kubernetes.io/component: member
      annotations:
        # Members apply new settings at their next start.
        checksum/config: {{ include "understudy.config" . | sha256sum }}
        {{- with .Values.member.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      terminationGracePeriodSeconds: 60
      # Volume permissions are widened once, not at every start. The member restores those that PostgreSQL requires.
      securityContext: { runAsNonRoot: true, runAsUser: 999, runAsGroup: 999, fsGroup: 999, fsGroupChangePolicy: OnRootMismatch }
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- include "understudy.placing" .Values.member | nindent 6 }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- include "understudy.labels" . | nindent 18 }}
                  app.kubernetes.io/component: member
      {{- with .Values.member.spreadOver }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: {{ . }}
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "understudy.labels" $ | nindent 14 }}
              app.kubernetes.io/component: member
      {{- end }}
      containers:
        - name: member
          image: {{ .Values.image.repository }}:{{ .Values.image.tag }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: ["sh", "-c"]
          # The first pod is member n1, because member names may contain only letters and digits.
          args:
            - >-
              sed "s/__NAME__/n$(( ${HOSTNAME##*-} + 1 ))/; s/__HOST__/$HOSTNAME.{{ .Release.Name }}-members/; s/__POD__/$HOSTNAME/" /etc/understudy/member.yaml > /tmp/member.yaml &&
              exec understudy member --config /tmp/member.yaml
          ports:
            - { name: postgresql, containerPort: 5433 }
            - { name: api, containerPort: 8008 }
          readinessProbe:
            # The kubelet probes over HTTPS without verifying the certificate.
            httpGet: { path: /readiness, port: api, scheme: HTTPS }
            periodSeconds: 2
          # A member passes the liveness probe while etcd is unavailable, even if it has just started.
          livenessProbe:
            httpGet: { path: /liveness, port: api, scheme: HTTPS }
            periodSeconds: 10
            failureThreshold: 6
          {{- with .Values.member.resources }}
          resources: {{- toYaml . | nindent 12 }}
          {{- end }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/understudy }
            - { name: config, mountPath: /etc/understudy }
            - { name: secret, mountPath: /etc/understudy-secret, readOnly: true }
      volumes: {{- include "understudy.volumes" . | nindent 8 }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: ["ReadWriteOnce"]
        {{- with .Values.member.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources: { requests: { storage: {{ .Values.member.storage.size }} } }
