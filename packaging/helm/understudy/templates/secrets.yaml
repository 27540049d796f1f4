{{- if not .Values.proxyOnly.secret }}
{{- /* A Job creates the Secrets, and a CronJob renews the certificates. Only their pods can read the CA's key. */ -}}
{{- $name := .Release.Name }}
{{- $host := include "understudy.host" . }}
{{- $serverHosts := list $name (trimSuffix ".svc" $host) $host (printf "%s.%s" $host .Values.clusterDomain) }}
{{- $hosts := dict "member" (list (print $name "-members")) "proxy" (list (print $name "-proxy")) }}
{{- if not .Values.etcd.endpoints }}
{{- $_ := set $hosts "etcd" (list (print $name "-etcd-0") (print $name "-etcd-1") (print $name "-etcd-2")) }}
{{- end }}
{{- range keys $hosts }}
{{- if ne (empty (get $.Values.tls.secrets .)) (empty $.Values.tls.secrets.member) }}
{{- fail "tls.secrets: member, proxy and etcd need one authority, so set all of them or none" }}
{{- end }}
{{- end }}
{{- $certificates := dict }}
{{- range $kind, $names := set $hosts "server" (concat $serverHosts .Values.tls.extraHosts) }}
{{- if not (get $.Values.tls.secrets $kind) }}
{{- $_ := set $certificates (include "understudy.tlsSecret" (list $ $kind)) $names }}
{{- end }}
{{- end }}
{{- $server := include "understudy.tlsSecret" (list . "server") }}
{{- $login := dict "username" .Values.application.user "database" .Values.application.database "host" $host "port" "5432" }}
{{- $task := dict "kind" "secrets" "release" $name "certificates" $certificates "serverSecret" $server "application" $login }}
{{- with $hosts.etcd }}{{ $_ := set $task "etcdHosts" . }}{{ end }}
{{- $roles := (include "understudy.declarations" . | mustFromJson).task }}
{{- /* The name changes with the content, so a change starts a new Job, which cannot get an outdated file. */}}
{{- $rolesSuffix := print "roles-" (toJson $roles | sha256sum | trunc 8) }}
{{- $files := "" }}
{{- if or $roles.logins $roles.absent }}
{{- $files = printf "%s-%s" $name $rolesSuffix }}
{{- $_ := set $task "rolesFile" "/etc/task/roles.json" }}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "understudy.metadata" (list . $rolesSuffix) | nindent 2 }}
data:
  roles.json: |
    {{ toJson $roles }}
---
{{- end }}
{{- $template := include "understudy.task" (list . $files $task) }}
{{- $own := concat (list (print $name "-ca") (print $name "-passwords") (print $name "-app") (print $name "-etcd")) (keys $certificates | sortAlpha) (values $roles.logins | sortAlpha) }}
{{- $secrets := dict "apiGroups" (list "") "resources" (list "secrets") }}
{{- $rules := list
  (merge (dict "verbs" (list "create")) $secrets)
  (merge (dict "verbs" (list "get" "patch") "resourceNames" $own) $secrets)
  (merge (dict "verbs" (list "get") "resourceNames" (list $server)) $secrets) }}
{{- with values $roles.absent | sortAlpha }}
{{- $rules = append $rules (merge (dict "verbs" (list "get" "delete") "resourceNames" .) $secrets) }}
{{- end }}
{{ include "understudy.account" (dict "root" . "name" "secrets" "rules" $rules) }}
---
apiVersion: batch/v1
kind: Job
{{- /* A Job cannot be changed, so its name changes with its content. */}}
metadata: {{- include "understudy.metadata" (list . (print "secrets-" (sha256sum $template | trunc 8))) | nindent 2 }}
spec: {{- $template | nindent 2 }}
---
apiVersion: batch/v1
kind: CronJob
metadata: {{- include "understudy.metadata" (list . "secrets") | nindent 2 }}
spec:
  schedule: "@daily"
  concurrencyPolicy: Replace
  successfulJobsHistoryLimit: 1
  jobTemplate:
    spec: {{- $template | nindent 6 }}
{{- end }}
