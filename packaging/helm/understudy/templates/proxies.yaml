{{- if not .Values.proxyOnly.secret }}
{{- $values := .Values.proxy }}
{{- $tls := dict "cert" "/etc/understudy/server.crt" "key" "/etc/understudy/server.key" }}
{{- /* Without the members' settings, a change of those replaces no proxy. */}}
{{- $shared := omit (include "understudy.config" . | fromYaml) "postgres" "backups" "memory" "repository" }}
{{- $config := merge (dict "host" "0.0.0.0" "httpHost" "0.0.0.0" "httpPort" 8018 "advertiseHost" (include "understudy.host" .) "tls" $tls) $shared }}
{{- $config = merge $config (dict "proxy" (dict "drainTimeoutMs" 60000)) }}
{{- $config = merge $config (include "understudy.etcdLoginConfig" (list . "proxy") | fromYaml) }}
apiVersion: v1
kind: Service
metadata:
  {{- include "understudy.metadata" (list . "") | nindent 2 }}
  {{- with $values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  sessionAffinity: {{ $values.service.sessionAffinity | default "None" }}
  type: {{ $values.service.type }}
  selector: {{- include "understudy.selector" (list . "proxy") | nindent 4 }}
  ports: [{ name: postgresql, port: 5432 }]
---
apiVersion: v1
kind: ConfigMap
metadata: {{- include "understudy.metadata" (list . "proxy") | nindent 2 }}
data:
  proxy.yaml: |
    {{- toYaml $config | nindent 4 }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "understudy.metadata" (list . "proxy") | nindent 2 }}
spec:
  {{- if not $values.autoscaling.enabled }}
  replicas: {{ $values.replicas }}
  {{- end }}
  strategy: { rollingUpdate: { maxUnavailable: 0, maxSurge: 100% } }
  selector:
    matchLabels: {{- include "understudy.selector" (list . "proxy") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "understudy.selector" (list . "proxy") | nindent 8 }}
      annotations: {{- merge (dict "checksum/config" (toYaml $config | sha256sum)) $values.podAnnotations | toYaml | nindent 8 }}
    spec:
      {{- include "understudy.pod" (list . $values) | nindent 6 }}
      {{- include "understudy.spread" (list . "proxy") | nindent 6 }}
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: {{ add $values.shutdownDelaySeconds (div $config.proxy.drainTimeoutMs 1000) 10 }}
      containers:
        - name: proxy
          {{- include "understudy.container" (list . $values) | nindent 10 }}
          command: [tini, --, sh, -c, "UNDERSTUDY_NAME=p${HOSTNAME##*-} exec understudy proxy --config proxy.yaml"]
          {{- /* With these, `understudy status` asks a member. */}}
          env:
            - { name: UNDERSTUDY_URL, value: "https://{{ .Release.Name }}-members:8008" }
            - { name: UNDERSTUDY_CA, value: /etc/understudy/ca.crt }
            - name: UNDERSTUDY_TOKEN
              valueFrom: { secretKeyRef: { name: {{ .Release.Name }}-passwords, key: status-token } }
            {{- with $values.env }}{{ toYaml . | nindent 12 }}{{ end }}
          ports: [{ name: postgresql, containerPort: 5432 }, { name: metrics, containerPort: 8018 }]
          readinessProbe: { httpGet: { path: /readiness, port: metrics }, periodSeconds: 2, timeoutSeconds: 5 }
          lifecycle:
            preStop: { exec: { command: [sleep, "{{ $values.shutdownDelaySeconds }}"] } }
          volumeMounts:
            - { name: data, mountPath: /var/lib/postgresql }
            - { name: files, mountPath: /etc/understudy }
            - { name: tmp, mountPath: /tmp }
            {{- with $values.volumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - { name: data, emptyDir: {} }
        - { name: tmp, emptyDir: {} }
        - name: files
          projected:
            defaultMode: 0440
            sources:
              - configMap: { name: {{ .Release.Name }}-proxy }
              - secret:
                  name: {{ include "understudy.tlsSecret" (list . "server") }}
                  items: [{ key: tls.crt, path: server.crt }, { key: tls.key, path: server.key }]
              {{- include "understudy.files" (list . "proxy") | nindent 14 }}
        {{- with $values.volumes }}{{ toYaml . | nindent 8 }}{{ end }}

{{- if $values.autoscaling.enabled }}
---
{{ include "understudy.autoscaler" (list . "proxy" "Deployment" $values.autoscaling) }}
{{- end }}
{{- end }}
