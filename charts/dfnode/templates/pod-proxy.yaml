{{- if include "dfnode.podUpstreams" . -}}
apiVersion: v1
kind: Service
metadata:
  {{- include "dfnode.metadata" (list . (include "dfnode.podProxyName" .) dict) | nindent 2 }}
spec:
  # Each pod reaches the node on its own host.
  internalTrafficPolicy: Local
  # A node that has not found its peers still serves.
  publishNotReadyAddresses: true
  selector:
    {{- include "dfnode.selectorLabels" . | nindent 4 }}
  ports:
    - name: pods
      port: {{ include "dfnode.podProxyPort" . }}
{{- end }}
