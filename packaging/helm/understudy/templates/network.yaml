{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "understudy.metadata" (list . "") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "understudy.labels" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "understudy.labels" . | nindent 14 }}
    - ports: [{ port: 5432 }]
      {{- with .Values.networkPolicy.clients }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- with .Values.networkPolicy.monitoring }}
    - ports: [{ port: 8008 }, { port: 8018 }]
      from: {{- toYaml . | nindent 8 }}
    {{- end }}
{{- end }}
