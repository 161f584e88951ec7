{{- define "dfnode.statusAddress" -}}
{{- $address := .Values.statusAddress | default (.Values.serviceMonitor.enabled | ternary "0.0.0.0" "127.0.0.1") }}
{{- if and .Values.serviceMonitor.enabled (eq $address "127.0.0.1") }}
{{- fail "Prometheus cannot reach statusAddress 127.0.0.1; unset it, or set serviceMonitor.enabled=false" }}
{{- end }}
{{- $address | replace "::" "[::]" }}:{{ .Values.ports.status }}
{{- end }}

{{/* dfnode.toml. JSON's strings, numbers and lists are valid TOML, whereas toToml turns 4 into 4.0. */}}
{{- define "dfnode.config" -}}
{{- $config := .Values.config | default dict | deepCopy }}
{{- $reserved := dict
  "advertise" "extraArgs"
  "cluster-key" "existingSecret"
  "data" "dataDir"
  "drain-timeout" "terminationGracePeriodSeconds"
  "listen" "ports.peers"
  "proxy" "ports.proxy"
  "status" "statusAddress and ports.status" }}
{{- range $key, $value := $reserved }}
{{- if hasKey $config $key }}
{{- fail (printf "the chart sets config.%s itself; use %s instead" $key $value) }}
{{- end }}
{{- end }}
{{- if ne (values .Values.ports | toStrings | uniq | len) 3 }}
{{- fail "ports.peers, ports.proxy and ports.status must differ" }}
{{- end }}
{{- $service := printf "%s:%v" (include "dfnode.fullname" .) .Values.ports.peers }}
{{- $_ := set $config "join" (prepend ($config.join | default list) $service) }}
{{- $own := dict
  "cluster-key" "/etc/dfnode/cluster.key"
  "data" "/var/lib/dfnode"
  "drain-timeout" (printf "%ds" (sub .Values.terminationGracePeriodSeconds 10))
  "listen" (printf "[::]:%v" .Values.ports.peers)
  "no-mdns" true
  "proxy" (printf "127.0.0.1:%v" .Values.ports.proxy)
  "status" (include "dfnode.statusAddress" .) }}
{{- if .Values.caCertificates }}
{{- $_ := set $own "cacert" "/etc/dfnode/ca.pem" }}
{{- end }}
{{- range $key, $value := mergeOverwrite $own $config }}
{{ $key }} = {{ toRawJson $value }}
{{- end }}
{{- end }}
