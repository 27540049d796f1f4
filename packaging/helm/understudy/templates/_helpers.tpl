{{- /* Pod names appear in certificates, so they depend only on the release name. */ -}}
{{- define "understudy.labels" -}}
app.kubernetes.io/name: understudy
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{- define "understudy.allLabels" -}}
{{ include "understudy.labels" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end -}}

{{- /*
Configuration shared by members and proxies. Each pod substitutes its own values for __NAME__, __HOST__ and __POD__.
*/ -}}
{{- define "understudy.config" -}}
{{- $secret := "/etc/understudy-secret" -}}
{{- $tls := dict "ca" (printf "%s/ca.crt" $secret) "cert" (printf "%s/__POD__.crt" $secret) "key" (printf "%s/__POD__.key" $secret) -}}
{{- $own := dict "cluster" .Values.cluster "name" "__NAME__" "data" "/var/lib/understudy/data" "secrets" (printf "%s/secrets.json" $secret) -}}
{{- $etcd := merge (dict "endpoints" .Values.etcd.endpoints) $tls -}}
{{- merge $own (dict "machineTls" $tls "etcd" $etcd) .Values.settings | toYaml -}}
{{- end -}}

{{- define "understudy.placing" -}}
{{- with .nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .priorityClassName }}
priorityClassName: {{ . }}
{{- end }}
{{- end -}}

{{- define "understudy.volumes" -}}
- name: config
  configMap: { name: {{ .Release.Name }} }
- name: secret
  secret: { secretName: {{ .Values.existingSecret }}, defaultMode: 0440 }
{{- end -}}
