apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-members
  labels: {{- include "understudy.allLabels" . | nindent 4 }}
spec:
  clusterIP: None
  # Members must be able to resolve each other before they are ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "understudy.labels" . | nindent 4 }}
    app.kubernetes.io/component: member
  ports:
    - { name: postgresql, port: 5433 }
    - { name: api, port: 8008 }
---
# The service that applications connect to.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "understudy.allLabels" . | nindent 4 }}
  {{- with .Values.proxy.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.proxy.service.type }}
  selector:
    {{- include "understudy.labels" . | nindent 4 }}
    app.kubernetes.io/component: proxy
  ports:
    - { name: postgresql, port: 5432 }
