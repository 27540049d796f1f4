{{- if not .Values.proxyOnly.secret }}
{{- $values := .Values.member }}
{{- $autoscaling := .Values.readReplica.autoscaling }}
{{- if gt (add $values.replicas (ternary $autoscaling.maxReplicas .Values.readReplica.replicas $autoscaling.enabled)) 16 }}
{{- fail "a cluster has at most 16 members, including its read replicas" }}
{{- end }}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,31}$" .Release.Name) }}
{{- fail "the release's name must be at most 32 lower-case letters, digits and -, beginning with a letter" }}
{{- end }}
{{- range $key, $_ := pick .Values.settings "port" "memberPort" "httpPort" "host" "httpHost" "data" "replicas" }}
{{- fail (printf "settings.%s cannot be set, because the chart determines it" $key) }}
{{- end }}
{{- /* A member checks the whole address. These mistakes are refused before a ConfigMap can show a secret. */}}
{{- $origin := .Values.restore.from | default "" | toString }}
{{- range $key, $address := dict "settings.backups.to" (dig "backups" "to" "" .Values.settings | toString) "restore.from" (regexMatch "^postgres(ql)?://" $origin | ternary "" $origin) }}
{{- if and (regexMatch "^[^/]*:" $address) (not (hasPrefix "s3://" $address)) }}
{{- fail (printf "%s must be s3://bucket/prefix, or s3://bucket/prefix?endpoint=https://host for a store other than Amazon S3" $key) }}
{{- else if regexMatch "(?i)^s3://([^/?]*(:.*)?@|.*[?&](endpoint=[^&]*(@|%40)|[^=&]*(access|secret|token|passw|credential)[^=&]*=))" $address }}
{{- fail (printf "%s must not contain credentials: put AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY into a Secret that member.envFrom names" $key) }}
{{- end }}
{{- end }}
{{- /* With --reuse-values, a release of an earlier chart lacks this value. */}}
{{- $keySecret := (.Values.backupKey).secret }}
{{- $sets := dict "m" (print .Release.Name "-member") "r" (print .Release.Name "-replica") }}
{{- $rule := dict "apiGroups" (list "apps") "resources" (list "statefulsets/scale") "resourceNames" (list $sets.m $sets.r) "verbs" (list "get") }}
{{- $rules := list $rule }}
{{- $declared := include "understudy.declarations" . | mustFromJson }}
{{- /* A rule without names would cover every Secret. */}}
{{- with $declared.readable }}
{{- $rules = append $rules (dict "apiGroups" (list "") "resources" (list "secrets") "resourceNames" . "verbs" (list "get")) }}
{{- end }}
{{- $account := $values.serviceAccount }}
{{ include "understudy.account" (dict "root" . "name" "member" "rules" $rules "annotations" $account.annotations "existingAccount" $account.name) }}
---
apiVersion: v1
kind: Service
metadata: {{- include "understudy.metadata" (list . "members") | nindent 2 }}
spec:
  clusterIP: None
  {{- /* The status is needed most when no member is ready. */}}
  publishNotReadyAddresses: true
  selector: {{- include "understudy.selector" (list . "member") | nindent 4 }}
  ports:
    - { name: postgresql, port: 5433 }
    - { name: api, port: 8008 }

{{- range $component := list "member" "replica" }}
{{- $isMember := eq $component "member" }}
{{- $config := merge (dict "httpHost" "0.0.0.0" "httpTls" "machine" "expectsProxy" (or $.Values.proxy.autoscaling.enabled (gt (int $.Values.proxy.replicas) 0)) "statefulSets" $sets) (omit (include "understudy.config" $ | fromYaml) "tls") }}
{{- $config = merge $config (include "understudy.etcdLoginConfig" (list $ "member") | fromYaml) }}
{{- if $keySecret }}
{{- $config = merge (dict "backups" (dict "keyFile" "backups.key")) $config }}
{{- end }}
{{- if not $isMember }}
{{- $config = merge (dict "nofailover" true "nosync" true) $config }}
{{- else }}
{{- /* False takes back the rules of a later revision, as `helm rollback` must. */}}
{{- $_ := set $config "accessRules" (kindIs "string" $.Values.accessRules | ternary $.Values.accessRules false) }}
{{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata: {{- include "understudy.metadata" (list $ $component) | nindent 2 }}
data:
  member.yaml: |
    {{- toYaml $config | nindent 4 }}
    {{- /* The following keys concern only a new cluster, or are read again, so a change of them replaces no pod. */}}
    {{- if $isMember }}
    initialMembers: {{ max 1 $values.replicas }}
    application: {{ merge (dict "passwordFile" "application-password") $.Values.application | toJson }}
    {{- if $.Values.restore.from }}
    restore: {{ merge (dict "by" "m0") $.Values.restore | toJson }}
    {{- end }}
    {{- range $group, $entries := pick $declared "roles" "databases" }}
    {{- if $entries }}
    {{ $group }}:
      {{- range $name, $entry := $entries }}
      {{ toJson $name }}: {{ toJson $entry }}
      {{- end }}
    {{- end }}
    {{- end }}
    {{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "understudy.metadata" (list $ $component) | nindent 2 }}
spec:
  serviceName: {{ $.Release.Name }}-members
  {{- if $isMember }}
  replicas: {{ $values.replicas }}
  {{- else }}
  {{- if not $autoscaling.enabled }}
  replicas: {{ $.Values.readReplica.replicas }}
  {{- end }}
  persistentVolumeClaimRetentionPolicy: { whenScaled: Delete, whenDeleted: Retain }
  {{- end }}
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "understudy.selector" (list $ $component) | nindent 6 }}
  template:
    metadata:
      labels: {{- include "understudy.selector" (list $ $component) | nindent 8 }}
      annotations: {{- merge (dict "checksum/config" (toYaml $config | sha256sum)) $values.podAnnotations | toYaml | nindent 8 }}
    spec:
      {{- include "understudy.pod" (list $ $values) | nindent 6 }}
      {{- include "understudy.spread" (list $ $component) | nindent 6 }}
      serviceAccountName: {{ $account.name | default $sets.m }}
      terminationGracePeriodSeconds: 180
      containers:
        - name: member
          {{- include "understudy.container" (list $ $values) | nindent 10 }}
          args: [member, --config, member.yaml]
          env:
            - name: POD_INDEX
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } }
            - { name: UNDERSTUDY_NAME, value: "{{ trunc 1 $component }}$(POD_INDEX)" }
            {{- /* The name of a replaced pod resolves to its old address for as long as DNS caches that. */}}
            - { name: UNDERSTUDY_HOST, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
            {{- with $values.env }}{{ toYaml . | nindent 12 }}{{ end }}
          ports:
            - { name: postgresql, containerPort: 5433 }
            - { name: api, containerPort: 8008 }
          readinessProbe:
            httpGet: { path: "/caught-up?lag=16777216", port: api, scheme: HTTPS }
            periodSeconds: 2
            timeoutSeconds: 2
          livenessProbe:
            httpGet: { path: /liveness, port: api, scheme: HTTPS }
            timeoutSeconds: 5
            failureThreshold: 12
          volumeMounts:
            - { name: data, mountPath: /var/lib/postgresql }
            - { name: files, mountPath: /etc/understudy }
            - { name: tmp, mountPath: /tmp }
            - { name: shm, mountPath: /dev/shm }
            {{- with $values.volumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - { name: tmp, emptyDir: {} }
        - { name: shm, emptyDir: { medium: Memory } }
        - name: files
          projected:
            defaultMode: 0440
            sources:
              - configMap: { name: {{ $.Release.Name }}-{{ $component }} }
              - secret: { name: {{ $.Release.Name }}-app, items: [{ key: password, path: application-password }] }
              {{- with $keySecret }}
              - secret: { name: {{ . }}, items: [{ key: key, path: backups.key }] }
              {{- end }}
              {{- include "understudy.files" (list $ "member") | nindent 14 }}
        {{- with $values.volumes }}{{ toYaml . | nindent 8 }}{{ end }}
  {{- include "understudy.claim" $values.storage | nindent 2 }}
{{- end }}

{{- if $autoscaling.enabled }}
---
{{ include "understudy.autoscaler" (list . "replica" "StatefulSet" $autoscaling) }}
{{- end }}
{{- end }}
