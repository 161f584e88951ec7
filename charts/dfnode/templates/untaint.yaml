{{- /* Removes the startup taint. It has an account of its own, so that the nodes cannot change their hosts. */}}
{{- if include "dfnode.startupTaint" . }}
{{- $name := print (include "dfnode.fullname" . | trunc 55) "-untaint" }}
{{- $nodes := include "dfnode.selectorLabels" . | fromYaml }}
{{- $selector := merge (dict "app.kubernetes.io/name" (print (include "dfnode.name" . | trunc 55) "-untaint")) $nodes }}
{{- $args := list "untaint"
  (print "--key=" (include "dfnode.startupTaint" .))
  (print "--deadline=" (.Values.startupTaint.deadline | default "3m"))
  (print "--namespace=" .Release.Namespace)
  (printf "--selector=app.kubernetes.io/name=%s,app.kubernetes.io/instance=%s" (include "dfnode.name" .) .Release.Name) -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "dfnode.metadata" (list . $name dict) | nindent 2 }}
---
{{ include "dfnode.right" (dict "root" . "account" $name "kind" "ClusterRole" "resource" "nodes" "verbs" "watch, patch") }}
---
{{ include "dfnode.right" (dict "root" . "account" $name "kind" "Role" "resource" "pods" "verbs" "list") }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "dfnode.metadata" (list . $name dict) | nindent 2 }}
spec:
  replicas: 1
  revisionHistoryLimit: 1
  # The old pod stays if an upgrade brings an image that does not run.
  minReadySeconds: 5
  strategy:
    rollingUpdate:
      maxUnavailable: 0
  selector:
    matchLabels:
      {{- toYaml $selector | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "dfnode.labels" (list . .Values.podLabels) | fromYaml | merge dict $selector | toYaml | nindent 8 }}
      annotations:
        cluster-autoscaler.kubernetes.io/safe-to-evict: "true"
    spec:
      {{- include "dfnode.apiPod" (list . $name $args) | nindent 6 }}
{{- end }}
