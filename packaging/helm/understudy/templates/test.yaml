{{- if not .Values.proxyOnly.secret }}
{{- /* `helm test`: connects as an application does, and commits a transaction. */ -}}
apiVersion: v1
kind: Pod
metadata:
  {{- include "understudy.metadata" (list . "test") | nindent 2 }}
  annotations: { helm.sh/hook: test, helm.sh/hook-delete-policy: "before-hook-creation,hook-succeeded" }
spec:
  {{- include "understudy.pod" (list . .Values.proxy) | nindent 2 }}
  restartPolicy: Never
  automountServiceAccountToken: false
  containers:
    - name: test
      {{- include "understudy.container" (list . (pick .Values.proxy "resources")) | nindent 6 }}
      command: [psql, $(DATABASE_URL), --command, SELECT pg_current_xact_id()]
      env:
        - { name: DATABASE_URL, valueFrom: { secretKeyRef: { name: {{ .Release.Name }}-app, key: url } } }
        - { name: PGSSLMODE, value: verify-full }
        - { name: PGSSLROOTCERT, value: /etc/db/ca.crt }
        - { name: PGCONNECT_TIMEOUT, value: "30" }
      volumeMounts: [{ name: db, mountPath: /etc/db }]
  volumes: [{ name: db, secret: { secretName: {{ .Release.Name }}-app } }]
{{- end }}
