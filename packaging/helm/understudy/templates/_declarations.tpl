{{- /* Helpers for the values `roles` and `databases`. With --reuse-values, a release of an earlier chart lacks them. */ -}}

{{- /* The name of the Secret that the Job makes for a role. Takes (list ROOT ROLE). */ -}}
{{- define "understudy.roleSecret" -}}
{{- $role := last . -}}
{{- $name := replace "_" "-" $role -}}
{{- if not (regexMatch "^[a-z0-9]([a-z0-9-]*[a-z0-9])?$" $name) -}}
{{- $name = list (regexReplaceAll "[^a-z0-9]+" (lower $role) "-" | trimAll "-") (sha256sum $role | trunc 8) | compact | join "-" -}}
{{- end -}}
{{ (first .).Release.Name }}-role-{{ $name }}
{{- end -}}

{{- /*
Fails unless a value is text. Helm has turned 1.10 into 1.1, 0600 into 384 and `no` into false before a template sees
them, so no number can be trusted. Takes (list PATH VALUE).
*/ -}}
{{- define "understudy.requireText" -}}
{{- if not (kindIs "string" (index . 1)) -}}
{{- fail (printf "%s must be text: quote it, or use --set-string, because Helm changes values such as 1.10, 0600 and off" (first .)) -}}
{{- end -}}
{{- end -}}

{{- /* The checked entries of `roles` or `databases`, as JSON. Null removes a key, as elsewhere in Helm. Takes (list ROOT KEY). */ -}}
{{- define "understudy.entries" -}}
{{- $group := last . -}}
{{- $entries := dict -}}
{{- range $name, $given := get (first .).Values $group | default dict -}}
{{- if kindIs "map" $given -}}
  {{- $path := printf "%s.%s" $group $name -}}
  {{- /* These are the keys that Helm makes of an unquoted number or boolean. */ -}}
  {{- if regexMatch `^(true|false|-?(0|[1-9]\d*)(\.\d*[1-9])?(e[+-]\d\d+)?)$` $name -}}
    {{- fail (printf "%s may not be the name that was typed: quote a name such as 007, 1.10 or no. The chart cannot take a plain number, true or false as a name" $path) -}}
  {{- end -}}
  {{- $entry := dict -}}
  {{- range $key, $value := $given -}}
    {{- if kindIs "map" $value -}}
      {{- $settings := dict -}}
      {{- range $setting, $text := $value -}}
        {{- if not (kindIs "invalid" $text) -}}
          {{- include "understudy.requireText" (list (printf "%s.%s.%s" $path $key $setting) $text) -}}
          {{- $_ := set $settings $setting $text -}}
        {{- end -}}
      {{- end -}}
      {{- $_ := set $entry $key $settings -}}
    {{- else if not (kindIs "invalid" $value) -}}
      {{- if kindIs "slice" $value -}}
        {{- range $index, $text := $value }}{{ include "understudy.requireText" (list (printf "%s.%s[%d]" $path $key $index) $text) }}{{ end -}}
      {{- else if eq $key "owner" -}}
        {{- include "understudy.requireText" (list (print $path ".owner") $value) -}}
      {{- end -}}
      {{- $_ := set $entry $key $value -}}
    {{- end -}}
  {{- end -}}
  {{- $_ := set $entries $name $entry -}}
{{- end -}}
{{- end -}}
{{ toJson $entries }}
{{- end -}}

{{- /*
As JSON: `roles` and `databases` for the members' file, `readable` with the Secrets that members read, and `task` for
the Job (RolesRequest in role-secrets.ts).
*/ -}}
{{- define "understudy.declarations" -}}
{{- $release := .Release.Name -}}
{{- $roles := include "understudy.entries" (list . "roles") | mustFromJson -}}
{{- $databases := include "understudy.entries" (list . "databases") | mustFromJson -}}
{{- $task := dict "logins" dict "absent" dict "memberOf" dict "databases" dict -}}
{{- range $name, $database := $databases }}{{ $_ := set $task.databases $name (pick $database "owner" "writers" "readers") }}{{ end -}}
{{- $internal := list (print $release "-ca") (print $release "-passwords") (print $release "-etcd") -}}
{{- range list "server" "member" "proxy" "etcd" }}{{ $internal = append $internal (include "understudy.tlsSecret" (list $ .)) }}{{ end -}}
{{- /* The user's own Secrets, each with a role that names it. */ -}}
{{- $existing := dict -}}
{{- range $name, $role := $roles }}{{ with $role.passwordSecret }}{{ $_ := set $existing . $name }}{{ end }}{{ end -}}
{{- $generated := dict -}}
{{- $readable := dict -}}
{{- range $name, $role := $roles -}}
  {{- $secret := include "understudy.roleSecret" (list $ $name) -}}
  {{- $source := pick $role "passwordSecret" "passwordEnv" "passwordFile" -}}
  {{- if has $role.passwordSecret $internal -}}
    {{- fail (printf "roles.%s.passwordSecret cannot be %s, which the release needs for itself" $name $role.passwordSecret) -}}
  {{- else if eq $name $.Values.application.user -}}
    {{- if $source -}}
      {{- fail (printf "roles.%s.%s cannot be set, because application.user has its password in the Secret %s-app" $name (keys $source | sortAlpha | first) $release) -}}
    {{- end -}}
  {{- else if $role.absent -}}
    {{- if not (hasKey $existing $secret) }}{{ $_ := set $task.absent $name $secret }}{{ end -}}
  {{- else if and (dig "login" true $role) (not $source) -}}
    {{- with get $generated $secret | default (get $existing $secret) -}}
      {{- fail (printf "the roles %s and %s would share the Secret %s: rename one, or give it a passwordSecret of its own" . $name $secret) -}}
    {{- end -}}
    {{- $_ := set $generated $secret $name -}}
    {{- $_ := set $task.logins $name $secret -}}
    {{- $_ := set $role "passwordSecret" $secret -}}
  {{- end -}}
  {{- if not $role.absent -}}
    {{- with $role.passwordSecret }}{{ $_ := set $readable . true }}{{ end -}}
    {{- with $role.memberOf }}{{ $_ := set $task.memberOf $name . }}{{ end -}}
  {{- end -}}
{{- end -}}
{{ dict "roles" $roles "databases" $databases "readable" (keys $readable | sortAlpha) "task" $task | toJson }}
{{- end -}}
