{{- if include "dfnode.zoneLabel" . -}}
{{- $name := printf "%s-%s-zone" .Release.Namespace (include "dfnode.fullname" .) -}}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ quote $name }}
  labels:
    {{- include "dfnode.labels" (list . dict) | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ quote $name }}
  labels:
    {{- include "dfnode.labels" (list . dict) | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ quote $name }}
subjects:
  - kind: ServiceAccount
    name: {{ include "dfnode.serviceAccountName" . | quote }}
    namespace: {{ quote .Release.Namespace }}
{{- end }}
