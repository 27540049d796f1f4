{{- if .Values.podDisruptionBudget }}
{{- $all := list "member" "replica" "proxy" (empty .Values.etcd.endpoints | ternary "etcd" "") | compact }}
{{- range empty .Values.proxyOnly.secret | ternary $all (list "proxy") }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "understudy.metadata" (list $ .) | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "understudy.selector" (list $ .) | nindent 6 }}
{{- end }}
{{- end }}
