{{- /* The values of an earlier release have neither key. */ -}}
{{- $dashboard := .Values.grafanaDashboard | default dict }}
{{- $rules := .Values.prometheusRule | default dict }}
{{- if $dashboard.enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- $labels := $dashboard.labels | default (dict "grafana_dashboard" "1") }}
  {{- include "dfnode.metadata" (list . (print (include "dfnode.fullname" .) "-dashboard") $labels) | nindent 2 }}
  {{- with $dashboard.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
data:
  dfnode.json: {{ .Files.Get "monitoring/dashboard.json" | quote }}
{{- end }}
{{- if $rules.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "dfnode.metadata" (list . (include "dfnode.fullname" .) $rules.labels) | nindent 2 }}
spec:
  {{- $file := .Files.Get "monitoring/alerts.yaml" | fromYaml }}
  {{- range $group := $file.groups }}
  {{- $kept := list }}
  {{- range $group.rules }}
  {{- if not (has .alert ($rules.disabled | default list)) }}
  {{- $kept = append $kept . }}
  {{- end }}
  {{- end }}
  {{- $_ := set $group "rules" $kept }}
  {{- end }}
  {{- toYaml $file | nindent 2 }}
{{- end }}
