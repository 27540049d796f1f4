{{- /* These mistakes concern members and proxies alike. */ -}}
{{- range $key := list "roles" "databases" }}
{{- if and $.Values.proxyOnly.secret (or (get $.Values $key) (hasKey $.Values.settings $key)) }}
{{- fail (printf "%s cannot be used with proxyOnly, because the chart does not run those servers" $key) }}
{{- else if hasKey $.Values.settings $key }}
{{- fail (printf "settings.%s cannot be set: move it to the value `%s`, beside `settings`" $key $key) }}
{{- end }}
{{- end }}
