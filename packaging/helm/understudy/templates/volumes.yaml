{{- if not .Values.proxyOnly.secret }}
{{- /* Applies a new member.storage.size before an upgrade. */ -}}
{{- $sets := list (print .Release.Name "-member") (print .Release.Name "-replica") }}
{{- $claims := list }}
{{- range $set := $sets }}{{ range until 16 }}{{ $claims = append $claims (printf "data-%s-%d" $set .) }}{{ end }}{{ end }}
{{- $rules := list
  (dict "apiGroups" (list "apps") "resources" (list "statefulsets") "resourceNames" $sets "verbs" (list "get" "delete"))
  (dict "apiGroups" (list "") "resources" (list "persistentvolumeclaims") "resourceNames" $claims "verbs" (list "get" "patch")) }}
{{- $hook := dict "helm.sh/hook" "pre-upgrade" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{ include "understudy.account" (dict "root" . "name" "volumes" "rules" $rules "annotations" $hook) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "understudy.metadata" (list . "volumes") | nindent 2 }}
  annotations: {{- merge (dict "helm.sh/hook-weight" "1") $hook | toYaml | nindent 4 }}
spec:
  backoffLimit: 1
  {{- include "understudy.task" (list . "" (dict "kind" "volumes" "statefulSets" $sets "size" .Values.member.storage.size)) | nindent 2 }}
{{- end }}
