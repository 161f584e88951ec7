{{- if .Values.serviceMonitor.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "dfnode.metadata" (list . (include "dfnode.fullname" .) .Values.serviceMonitor.labels) | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "dfnode.selectorLabels" . | nindent 6 }}
  endpoints:
    - port: status
      path: /metrics
      {{- omit .Values.serviceMonitor "enabled" "labels" | toYaml | nindent 6 }}
{{- end }}
