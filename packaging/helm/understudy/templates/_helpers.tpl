{{- /* Unless it says otherwise, a helper takes the root context. */ -}}

{{- define "understudy.labels" -}}
app.kubernetes.io/name: understudy
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{- /* The labels of one kind of pod. Takes (list ROOT COMPONENT). */ -}}
{{- define "understudy.selector" -}}
{{ include "understudy.labels" (first .) }}
app.kubernetes.io/component: {{ last . }}
{{- end -}}

{{- /* The name and labels of an object. Takes (list ROOT SUFFIX). */ -}}
{{- define "understudy.metadata" -}}
{{- $ := first . -}}
name: {{ list $.Release.Name (last .) | compact | join "-" }}
labels:
  {{- include "understudy.labels" $ | nindent 2 }}
  app.kubernetes.io/managed-by: {{ $.Release.Service }}
  helm.sh/chart: {{ $.Chart.Name }}-{{ $.Chart.Version }}
{{- end -}}

{{- /* The name of a certificate's Secret. Takes (list ROOT KIND). */ -}}
{{- define "understudy.tlsSecret" -}}
{{ get (first .).Values.tls.secrets (last .) | default (printf "%s-%s-tls" (first .).Release.Name (last .)) }}
{{- end -}}

{{- define "understudy.host" -}}
{{ .Release.Name }}.{{ .Release.Namespace }}.svc
{{- end -}}

{{- define "understudy.etcdEndpoints" -}}
{{- $own := list -}}
{{- range until 3 }}{{ $own = append $own (printf "https://%s-etcd-%d:2379" $.Release.Name .) }}{{ end -}}
{{ .Values.etcd.endpoints | default $own | toJson }}
{{- end -}}

{{- /* The configuration that members and proxies share. */ -}}
{{- define "understudy.config" -}}
{{- $tls := dict "ca" "ca.crt" "cert" "machine.crt" "key" "machine.key" -}}
{{- $etcd := dict "endpoints" (include "understudy.etcdEndpoints" . | fromJsonArray) -}}
{{- if .Values.etcd.clientSecret -}}
{{- $etcd = merge $etcd (dict "ca" "etcd/ca.crt" "cert" "etcd/tls.crt" "key" "etcd/tls.key") -}}
{{- else if hasPrefix "https:" (first $etcd.endpoints) -}}
{{- $etcd = merge $etcd $tls -}}
{{- end -}}
{{- $own := dict "secrets" "secrets.json" "machineTls" $tls "etcd" $etcd -}}
{{- merge $own (deepCopy .Values.settings) (dict "cluster" .Release.Name) | toYaml -}}
{{- end -}}

{{- /* An entry of etcd.logins, or its equivalent for the chart's own etcd. Takes (list ROOT member|proxy). */ -}}
{{- define "understudy.etcdLogin" -}}
{{- $user := eq (last .) "member" | ternary "root" "proxy" -}}
{{- if (first .).Values.etcd.endpoints -}}
{{ get (first .).Values.etcd.logins (last .) | default dict | toYaml }}
{{- else -}}
{ user: {{ $user }}, secret: {{ (first .).Release.Name }}-etcd, key: etcd-{{ $user }}.password, manageRoles: {{ eq $user "root" }} }
{{- end -}}
{{- end -}}

{{- /* That login as a part of the configuration. Takes the same list. */ -}}
{{- define "understudy.etcdLoginConfig" -}}
{{- with include "understudy.etcdLogin" . | fromYaml -}}
etcd: {{ merge (dict "passwordFile" "etcd.password") (pick . "user" "manageRoles") | toJson }}
{{- end -}}
{{- end -}}

{{- /* The sources of /etc/understudy, which has the same files as on a machine. Takes (list ROOT member|proxy). */ -}}
{{- define "understudy.files" -}}
- secret:
    name: {{ include "understudy.tlsSecret" . }}
    items: [{ key: ca.crt, path: ca.crt }, { key: tls.crt, path: machine.crt }, { key: tls.key, path: machine.key }]
- secret:
    name: {{ (first .).Release.Name }}-passwords
    items: [{ key: {{ last . }}.json, path: secrets.json }]
{{- with include "understudy.etcdLogin" . | fromYaml }}
- secret:
    name: {{ .secret }}
    items: [{ key: {{ .key }}, path: etcd.password }]
{{- end }}
{{- with (first .).Values.etcd.clientSecret }}
- secret:
    name: {{ . }}
    items:
      - { key: ca.crt, path: etcd/ca.crt }
      - { key: tls.crt, path: etcd/tls.crt }
      - { key: tls.key, path: etcd/tls.key }
{{- end }}
{{- end -}}

{{- /* What every pod's spec has. Takes (list ROOT VALUES), with the values of the pod's kind. */ -}}
{{- define "understudy.pod" -}}
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 999
  runAsGroup: 999
  fsGroup: 999
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
{{- include "understudy.optional" (pick (first .).Values "imagePullSecrets") }}
{{- include "understudy.optional" (pick (last .) "nodeSelector" "tolerations" "priorityClassName") }}
{{- end -}}

{{- /* What every container has. Takes the same list. */ -}}
{{- define "understudy.container" -}}
{{- $ := first . -}}
image: {{ $.Values.image.repository }}:{{ $.Values.image.tag | default $.Chart.AppVersion }}
imagePullPolicy: {{ $.Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- include "understudy.optional" (pick (last .) "resources" "envFrom") }}
{{- end -}}

{{- /* The entries of a dictionary that are not empty. */ -}}
{{- define "understudy.optional" -}}
{{- range $key, $value := . }}{{ if $value }}
{{ dict $key $value | toYaml }}
{{- end }}{{ end -}}
{{- end -}}

{{- /* Pods of one kind share a node only if every node that they tolerate has one. Takes (list ROOT COMPONENT). */ -}}
{{- define "understudy.spread" -}}
{{- $onNodes := has (last .) (list "member" "etcd") | ternary "DoNotSchedule" "ScheduleAnyway" -}}
topologySpreadConstraints:
  {{- range $key, $otherwise := dict "kubernetes.io/hostname" $onNodes "topology.kubernetes.io/zone" "ScheduleAnyway" }}
  - maxSkew: 1
    topologyKey: {{ $key }}
    whenUnsatisfiable: {{ $otherwise }}
    nodeTaintsPolicy: Honor
    labelSelector:
      matchLabels: {{- include "understudy.selector" $ | nindent 8 }}
    {{- if eq (last $) "proxy" }}
    matchLabelKeys: [pod-template-hash]
    {{- end }}
  {{- end }}
{{- end -}}

{{- /* Takes the values of `storage`. */ -}}
{{- define "understudy.claim" -}}
volumeClaimTemplates:
  - metadata: { name: data }
    spec:
      accessModes: [ReadWriteOnce]
      {{- with .className }}
      storageClassName: {{ . }}
      {{- end }}
      resources: { requests: { storage: {{ .size }} } }
{{- end -}}

{{- /* A service account with a Role. Takes a dictionary with root, name, rules, annotations and existingAccount. */ -}}
{{- define "understudy.account" -}}
{{- $name := printf "%s-%s" .root.Release.Name .name -}}
{{- $metadata := print (include "understudy.metadata" (list .root .name)) (include "understudy.optional" (pick . "annotations")) -}}
{{- if not .existingAccount -}}
apiVersion: v1
kind: ServiceAccount
metadata: {{- $metadata | nindent 2 }}
---
{{ end -}}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- $metadata | nindent 2 }}
rules: {{- toYaml .rules | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- $metadata | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }} }
subjects: [{ kind: ServiceAccount, name: {{ .existingAccount | default $name }}, namespace: {{ quote .root.Release.Namespace }} }]
{{- end -}}

{{- /* The pod template of a Job. Takes (list ROOT CONFIGMAP TASK). The ConfigMap, unless it is "", is in /etc/task. */ -}}
{{- define "understudy.task" -}}
{{- $ := first . -}}
template:
  metadata:
    labels: {{- include "understudy.selector" (list $ (last .).kind) | nindent 6 }}
  spec:
    {{- include "understudy.pod" (list $ $.Values.proxy) | nindent 4 }}
    restartPolicy: Never
    serviceAccountName: {{ $.Release.Name }}-{{ (last .).kind }}
    containers:
      - name: task
        {{- include "understudy.container" (list $ dict) | nindent 8 }}
        resources: { requests: { cpu: 100m, memory: 128Mi }, limits: { memory: 256Mi } }
        args: [machine, chart-task, --task, {{ last . | toJson | squote }}]
    {{- with index . 1 }}
        volumeMounts: [{ name: task, mountPath: /etc/task }]
    volumes: [{ name: task, configMap: { name: {{ . }} } }]
    {{- end }}
{{- end -}}

{{- /* Scales one kind of pod by its CPU use. Takes (list ROOT COMPONENT KIND VALUES), with the values of `autoscaling`. */ -}}
{{- define "understudy.autoscaler" -}}
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {{- include "understudy.metadata" (slice . 0 2) | nindent 2 }}
spec:
  scaleTargetRef: { apiVersion: apps/v1, kind: {{ index . 2 }}, name: {{ (first .).Release.Name }}-{{ index . 1 }} }
  {{- pick (last .) "minReplicas" "maxReplicas" "behavior" | toYaml | nindent 2 }}
  metrics:
    - type: Resource
      resource: { name: cpu, target: { type: Utilization, averageUtilization: {{ (last .).targetCpuPercent }} } }
{{- end -}}
