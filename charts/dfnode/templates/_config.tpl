{{- define "dfnode.statusAddress" -}}
{{- $address := .Values.statusAddress | default (.Values.serviceMonitor.enabled | ternary "0.0.0.0" "127.0.0.1") }}
{{- if and .Values.serviceMonitor.enabled (eq $address "127.0.0.1") }}
{{- fail "Prometheus cannot reach statusAddress 127.0.0.1; unset it, or set serviceMonitor.enabled=false" }}
{{- end }}
{{- $address | replace "::" "[::]" }}:{{ .Values.ports.status }}
{{- end }}

{{/* JSON's strings, numbers and lists are valid TOML, whereas toToml turns 4 into 4.0. */}}
{{- define "dfnode.toml" -}}
{{- range $key, $value := omit . "source" }}
{{ $key }} = {{ toRawJson $value }}
{{- end }}
{{- range $name, $table := .source }}
[source.{{ toRawJson $name }}]
{{- include "dfnode.toml" $table }}
{{- end }}
{{- end }}

{{/* dfnode.toml. */}}
{{- define "dfnode.config" -}}
{{- $config := .Values.config | default dict | deepCopy }}
{{- $reserved := dict
  "advertise" "extraArgs"
  "cluster-key" "existingSecret"
  "containerd-root" "containerd.root"
  "data" "dataDir"
  "drain-timeout" "terminationGracePeriodSeconds"
  "extra-socket" "socketDir"
  "listen" "ports.peers"
  "pod-proxy" "podProxy"
  "pod-upstream" "podProxy.upstreams"
  "proxy" "ports.proxy"
  "status" "statusAddress and ports.status"
  "zone-label" "zoneLabel" }}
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
{{- include "dfnode.toml" (mergeOverwrite $own $config) }}
{{- end }}

{{/*
The variables of the container `dfnode`. They carry the settings that an image of 0.1.0 lacks, because it ignores an
unknown variable and refuses an unknown key. `config` and `extraEnv` take precedence.
*/}}
{{- define "dfnode.env" -}}
{{- $upstreams := include "dfnode.podUpstreams" . }}
{{- $address := (.Values.podProxy | default dict).address | default "0.0.0.0" | replace "::" "[::]" }}
{{- $settings := dict
  "containerd-root" (.Values.containerd.root | default "off")
  "extra-socket" "/run/dfnode/dfnode.sock"
  "keep-free" (.Values.keepFree | default "20%")
  "keep-free-in-use" (and (not .Values.keepFree) (include "dfnode.overridable" . | contains "keep-free") "16%")
  "outage-pulls" (eq (toString .Values.outagePulls) "false" | ternary "off" .Values.outagePulls)
  "overridable" (include "dfnode.overridable" .)
  "pod-proxy" (and $upstreams (printf "%s:%s" $address (include "dfnode.podProxyPort" .)))
  "pod-upstream" $upstreams
  "zone-label" (include "dfnode.zoneLabel" .) }}
{{- $env := dict
  "DFNODE_ADVERTISE" (dict "valueFrom" (dict "fieldRef" (dict "fieldPath" "status.hostIP")))
  "NODE_NAME" (dict "valueFrom" (dict "fieldRef" (dict "fieldPath" "spec.nodeName"))) }}
{{- range $key, $value := $settings }}
{{- if and $value (not (hasKey ($.Values.config | default dict) $key)) }}
{{- $_ := set $env (print "DFNODE_" ($key | replace "-" "_" | upper)) (dict "value" $value) }}
{{- end }}
{{- end }}
{{- if .Values.containerd.enabled }}
{{- $_ := set $env "DFNODE_HOST_ROOT" (dict "value" "/host") }}
{{- $_ := set $env "DFNODE_HOSTS_DIR" (dict "value" (clean .Values.containerd.hostsDir)) }}
{{- end }}
{{- if .Values.hostCertificates }}
{{- $_ := set $env "SSL_CERT_DIR" (dict "value" "/etc/ssl/certs:/etc/ssl/host") }}
{{- end }}
{{- range .Values.extraEnv }}
{{- $_ := unset $env .name }}
{{- end }}
{{- $list := list }}
{{- range $name, $source := $env }}
{{- $list = append $list (set $source "name" $name) }}
{{- end }}
{{- concat $list (.Values.extraEnv | default list) | toYaml }}
{{- end }}

{{/* The keys that have the chart's default, with commas. The cluster's settings replace those, but no value of the user. */}}
{{- define "dfnode.overridable" -}}
{{- $isDefault := dict
  "drain-timeout" true
  "keep-free" (eq (.Values.keepFree | default "20%") "20%")
  "outage-pulls" (eq (toString .Values.outagePulls) "public") }}
{{- range .Values.extraEnv }}
{{- if hasPrefix "DFNODE_" .name }}
{{- $_ := unset $isDefault (.name | trimPrefix "DFNODE_" | replace "_" "-" | lower) }}
{{- end }}
{{- end }}
{{- range .Values.extraArgs }}
{{- $_ := unset $isDefault (toString . | trimPrefix "--" | splitList "=" | first) }}
{{- end }}
{{- $keys := list }}
{{- range $key, $is := $isDefault }}
{{- if and $is (not (hasKey ($.Values.config | default dict) $key)) }}
{{- $keys = append $keys $key }}
{{- end }}
{{- end }}
{{- join "," $keys }}
{{- end }}

{{/* The upstreams that pods may reach, with commas. Without any, the proxy for pods is off. */}}
{{- define "dfnode.podUpstreams" -}}
{{ (.Values.podProxy | default dict).upstreams | default list | join "," }}
{{- end }}

{{- define "dfnode.podProxyPort" -}}
{{- $port := (.Values.podProxy | default dict).port | default 65003 | toString }}
{{- if and (include "dfnode.podUpstreams" .) (has $port (values .Values.ports | toStrings)) }}
{{- fail "podProxy.port must differ from ports.peers, ports.proxy and ports.status" }}
{{- end }}
{{- $port }}
{{- end }}

{{/* The label that names the zone, if hosts take labels. The account `default` gets no rights, because other pods share it. */}}
{{- define "dfnode.zoneLabel" -}}
{{- if ne (include "dfnode.serviceAccountName" .) "default" }}
{{- .Values.zoneLabel | default "" }}
{{- end }}
{{- end }}
