{{- /* Proxies in front of servers that this chart does not run. */ -}}
{{- with $secret := .Values.proxyOnly.secret }}
{{- $values := $.Values.proxy }}
{{- $config := merge (dict "host" "0.0.0.0" "httpHost" "0.0.0.0" "port" 5432 "httpPort" 8008) (deepCopy $.Values.settings) }}
{{- $config = merge $config (dict "proxy" (dict "drainTimeoutMs" 60000)) }}
apiVersion: v1
kind: Service
metadata:
  {{- include "understudy.metadata" (list $ "") | nindent 2 }}
  {{- with $values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  sessionAffinity: {{ $values.service.sessionAffinity | default "ClientIP" }}
  type: {{ $values.service.type }}
  selector: {{- include "understudy.selector" (list $ "proxy") | nindent 4 }}
  ports: [{ name: postgresql, port: 5432 }]
---
apiVersion: v1
kind: ConfigMap
metadata: {{- include "understudy.metadata" (list $ "proxy") | nindent 2 }}
data:
  understudy.yaml: |
    {{- toYaml $config | nindent 4 }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "understudy.metadata" (list $ "proxy") | nindent 2 }}
spec:
  {{- if not $values.autoscaling.enabled }}
  replicas: {{ $values.replicas }}
  {{- end }}
  strategy: { rollingUpdate: { maxUnavailable: 0, maxSurge: 100% } }
  selector:
    matchLabels: {{- include "understudy.selector" (list $ "proxy") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "understudy.selector" (list $ "proxy") | nindent 8 }}
      annotations: {{- merge (dict "checksum/config" (toYaml $config | sha256sum)) $values.podAnnotations | toYaml | nindent 8 }}
    spec:
      {{- include "understudy.pod" (list $ $values) | nindent 6 }}
      {{- include "understudy.spread" (list $ "proxy") | nindent 6 }}
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: {{ add $values.shutdownDelaySeconds (div $config.proxy.drainTimeoutMs 1000) 10 }}
      containers:
        - name: proxy
          {{- include "understudy.container" (list $ $values) | nindent 10 }}
          args: [proxy{{ if $.Values.proxyOnly.users }}, --users, /etc/servers/users{{ end }}]
          env:
            - { name: UNDERSTUDY_SERVERS, valueFrom: { secretKeyRef: { name: {{ $secret | quote }}, key: servers } } }
            {{- with $values.env }}{{ toYaml . | nindent 12 }}{{ end }}
          ports: [{ name: postgresql, containerPort: 5432 }, { name: api, containerPort: 8008 }]
          readinessProbe: { httpGet: { path: /readiness, port: api }, periodSeconds: 2 }
          livenessProbe: { httpGet: { path: /liveness, port: api }, timeoutSeconds: 5, failureThreshold: 6 }
          lifecycle:
            preStop: { exec: { command: [sleep, "{{ $values.shutdownDelaySeconds }}"] } }
          volumeMounts:
            - { name: data, mountPath: /var/lib/postgresql }
            - { name: files, mountPath: /etc/understudy }
            - { name: servers, mountPath: /etc/servers }
            - { name: tmp, mountPath: /tmp }
            {{- with $values.volumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - { name: data, emptyDir: {} }
        - { name: tmp, emptyDir: {} }
        - { name: files, configMap: { name: {{ $.Release.Name }}-proxy } }
        - { name: servers, secret: { secretName: {{ $secret | quote }}, defaultMode: 0440 } }
        {{- with $values.volumes }}{{ toYaml . | nindent 8 }}{{ end }}
{{- if $values.autoscaling.enabled }}
---
{{ include "understudy.autoscaler" (list $ "proxy" "Deployment" $values.autoscaling) }}
{{- end }}
{{- end }}
