{{- with include "dfnode.volumes" . -}}
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: {{ (fromJson .).driverName | quote }}
  labels:
    {{- include "dfnode.labels" (list $ dict) | nindent 4 }}
spec:
  attachRequired: false
  # All pods of a host share the files, so the kubelet must not change their group.
  fsGroupPolicy: None
  podInfoOnMount: true
  volumeLifecycleModes: [Ephemeral]
{{- end }}
