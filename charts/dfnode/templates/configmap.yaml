apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "dfnode.metadata" (list . (include "dfnode.fullname" .) dict) | nindent 2 }}
data:
  dfnode.toml: |
    {{- include "dfnode.config" . | trim | nindent 4 }}
  {{- with .Values.caCertificates }}
  ca.pem: {{ toJson . }}
  {{- end }}
