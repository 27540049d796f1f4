apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "understudy.allLabels" . | nindent 4 }}
data:
  member.yaml: |
    host: __HOST__
    httpHost: 0.0.0.0
    httpTls: machine
    initialMembers: {{ .Values.member.replicas }}
    {{- include "understudy.config" . | nindent 4 }}
  proxy.yaml: |
    host: 0.0.0.0
    {{- include "understudy.config" . | nindent 4 }}
