{{- define "dfnode.name" -}}
{{ .Values.nameOverride | default .Chart.Name | trunc 63 | trimSuffix "-" }}
{{- end }}

{{- define "dfnode.fullname" -}}
{{- $name := include "dfnode.name" . }}
{{- $full := contains $name .Release.Name | ternary .Release.Name (printf "%s-%s" .Release.Name $name) }}
{{- .Values.fullnameOverride | default $full | replace "." "-" | trunc 63 | trimSuffix "-" }}
{{- end }}

{{- define "dfnode.selectorLabels" -}}
app.kubernetes.io/name: {{ include "dfnode.name" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Takes the root context and further labels. The selector's labels cannot be overridden. */}}
{{- define "dfnode.labels" -}}
{{- $root := first . }}
{{- $usual := dict
  "app.kubernetes.io/version" $root.Chart.AppVersion
  "app.kubernetes.io/managed-by" $root.Release.Service
  "helm.sh/chart" (printf "%s-%s" $root.Chart.Name $root.Chart.Version | replace "+" "_" | trunc 63) }}
{{- $selector := include "dfnode.selectorLabels" $root | fromYaml }}
{{- merge $selector (last . | default dict) ($root.Values.commonLabels | default dict) $usual | toYaml }}
{{- end }}

{{/* Takes the root context, the object's name and further labels. */}}
{{- define "dfnode.metadata" -}}
name: {{ index . 1 | quote }}
namespace: {{ (first .).Release.Namespace | quote }}
labels:
  {{- include "dfnode.labels" . | nindent 2 }}
{{- end }}

{{- define "dfnode.serviceAccountName" -}}
{{- $account := .Values.serviceAccount }}
{{- $account.name | default ($account.create | ternary (include "dfnode.fullname" .) "default") }}
{{- end }}

{{- define "dfnode.secretName" -}}
{{ .Values.existingSecret | default (printf "%s-key" (include "dfnode.fullname" .)) }}
{{- end }}

{{/* The name depends on the content, so that a pod never sees the certificates of a later revision. */}}
{{- define "dfnode.authoritiesName" -}}
{{ include "dfnode.fullname" . }}-ca-{{ sha256sum .Values.caCertificates | trunc 10 }}
{{- end }}

{{- define "dfnode.podProxyName" -}}
{{ include "dfnode.fullname" . | trunc 57 }}-proxy
{{- end }}

{{/* The default name must never be pulled, because on Docker Hub it is not ours. */}}
{{- define "dfnode.isImageLocal" -}}
{{ if and (eq .Values.image.repository "dfnode") (not .Values.image.digest) }}true{{ end }}
{{- end }}

{{/* Fails if an upgrade has lost the values of the release, as `helm upgrade --set …` does. */}}
{{- define "dfnode.checkUpgrade" -}}
{{- if and .Release.IsUpgrade (eq .Values.image.repository "dfnode") }}
{{- $installed := lookup "apps/v1" "DaemonSet" .Release.Namespace (include "dfnode.fullname" .) }}
{{- range dig "spec" "template" "spec" "containers" list $installed }}
{{- if and (eq .name "dfnode") (not (regexMatch "^dfnode(@.*|:[^/]*)$" .image)) }}
{{- fail (printf "the pods run %s, but this upgrade does not set image.repository, so it probably lacks the release's other values too. Add --reset-then-reuse-values, or pass all values again" .image) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* Mounts containerd's folders under /host. Takes the value `containerd`, and whether hostsDir is only read. */}}
{{- define "dfnode.hostMounts" -}}
{{- $containerd := first . -}}
- name: containerd-config
  mountPath: {{ print "/host" (clean $containerd.configDir) | quote }}
  readOnly: true
- name: containerd-hosts
  mountPath: {{ print "/host" (clean $containerd.hostsDir) | quote }}
  readOnly: {{ last . }}
{{- if $containerd.dockerCerts }}
- name: docker-certs
  mountPath: /host/etc/docker/certs.d
  readOnly: true
{{- end }}
{{- end }}

{{/* The fields that all containers have in common. */}}
{{- define "dfnode.container" -}}
{{- $image := .Values.image }}
{{- $version := empty $image.digest | ternary (print ":" ($image.tag | default .Chart.AppVersion)) (print "@" $image.digest) -}}
image: {{ print $image.repository $version | quote }}
imagePullPolicy: {{ include "dfnode.isImageLocal" . | empty | ternary $image.pullPolicy "Never" }}
terminationMessagePolicy: FallbackToLogsOnError
{{- with .Values.securityContext }}
securityContext:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "dfnode.socketDir" -}}
{{ .Values.socketDir | default (print "/run/" (include "dfnode.fullname" .)) }}
{{- end }}

{{- define "dfnode.applyName" -}}
{{ include "dfnode.fullname" . | trunc 57 }}-apply
{{- end }}

{{/* The file for `dfnode apply`, or nothing if that is off. */}}
{{- define "dfnode.wishes" -}}
{{- $cluster := .Values.cluster | default dict | deepCopy }}
{{- if and $cluster (ne (toString $cluster.enabled) "false") }}
{{- $owner := print .Release.Namespace "/" .Release.Name }}
{{- $settings := $cluster.settings | default dict }}
{{- /* YAML reads a bare off as false. */}}
{{- if eq (get $settings "outage-pulls" | toString) "false" }}
{{- $_ := set $settings "outage-pulls" "off" }}
{{- end }}
{{- dict "owner" (trunc -96 $owner) "pins" ($cluster.pins | default list) "blocks" ($cluster.blocks | default list) "settings" $settings | toRawJson }}
{{- else if or $cluster.pins $cluster.blocks $cluster.settings }}
{{- fail "cluster.pins, cluster.blocks and cluster.settings have no effect with cluster.enabled=false" }}
{{- end }}
{{- end }}
