{{- if .Values.monitoring.enabled }}
{{- $metadata := merge (include "understudy.metadata" (list . "") | fromYaml) (pick .Values.monitoring "labels") }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {{- toYaml $metadata | nindent 2 }}
spec:
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {{- include "understudy.labels" . | nindent 6 }}
  podMetricsEndpoints:
    - port: api
      {{- if not .Values.proxyOnly.secret }}
      scheme: https
      tlsConfig:
        serverName: {{ .Release.Name }}-members
        ca: { secret: { name: {{ include "understudy.tlsSecret" (list . "member") }}, key: ca.crt } }
      {{- end }}
      relabelings: [{ sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance }]
    {{- if not .Values.proxyOnly.secret }}
    - port: metrics
      relabelings:
        - { sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance }
        - { targetLabel: job, replacement: understudy-proxy }
    {{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{- toYaml $metadata | nindent 2 }}
spec: {{- .Files.Get "alerts.yaml" | nindent 2 }}
{{- end }}
