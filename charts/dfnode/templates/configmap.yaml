{{- with .Values.caCertificates -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "dfnode.metadata" (list $ (include "dfnode.authoritiesName" $) dict) | nindent 2 }}
data:
  ca.pem: {{ toJson . }}
{{- end }}
