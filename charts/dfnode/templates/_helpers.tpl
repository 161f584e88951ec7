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

{{/* The fields that both containers have in common. */}}
{{- define "dfnode.container" -}}
{{- $image := .Values.image }}
{{- $version := empty $image.digest | ternary (print ":" ($image.tag | default .Chart.AppVersion)) (print "@" $image.digest) -}}
image: {{ print $image.repository $version | quote }}
imagePullPolicy: {{ $image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
{{- with .Values.securityContext }}
securityContext:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
