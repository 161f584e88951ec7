{{/*
A role and its binding to one account. Takes a dict: `root`, `account`, `kind` (Role or ClusterRole), `resource`,
`verbs`, and perhaps `annotations`.
*/}}
{{- define "dfnode.right" -}}
{{- $namespace := .root.Release.Namespace }}
{{- $name := printf "%s-%s" $namespace .account }}
{{- $metadata := include "dfnode.metadata" (list .root $name dict) | fromYaml }}
{{- if eq .kind "ClusterRole" }}
{{- $_ := unset $metadata "namespace" }}
{{- end }}
{{- with .annotations }}
{{- $_ := set $metadata "annotations" . }}
{{- end -}}
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ .kind }}
metadata:
  {{- toYaml $metadata | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [{{ .resource }}]
    verbs: [{{ .verbs }}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ .kind }}Binding
metadata:
  {{- toYaml $metadata | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: {{ .kind }}
  name: {{ quote $name }}
subjects:
  - kind: ServiceAccount
    name: {{ quote .account }}
    namespace: {{ quote $namespace }}
{{- end }}
