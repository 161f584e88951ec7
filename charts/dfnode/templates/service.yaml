apiVersion: v1
kind: Service
metadata:
  {{- include "dfnode.metadata" (list . (include "dfnode.fullname" .) dict) | nindent 2 }}
spec:
  clusterIP: None
  # A node looks for its peers before it is ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "dfnode.selectorLabels" . | nindent 4 }}
  ports:
    - name: peers
      port: {{ .Values.ports.peers }}
    - name: status
      port: {{ .Values.ports.status }}
