{{- /* Keeps the driver while pods have its volumes, because they could never end without it. */}}
{{- $driver := (include "dfnode.volumes" . | default "{}" | fromJson).driverName | default "" }}
{{- $installed := dict }}
{{- if .Release.IsUpgrade }}
{{- $installed = lookup "apps/v1" "DaemonSet" .Release.Namespace (include "dfnode.fullname" .) }}
{{- end }}
{{- $old := "" }}
{{- range $container := dig "spec" "template" "spec" "containers" list $installed }}
{{- range $container.args }}
{{- if and (eq $container.name "volumes") (hasPrefix "--name=" .) }}
{{- $old = trimPrefix "--name=" . }}
{{- end }}
{{- end }}
{{- end }}
{{- if and $old (ne $old $driver) }}
{{- $users := list }}
{{- range $pod := (lookup "v1" "Pod" "" "").items }}
{{- range $pod.spec.volumes }}
{{- if and (eq (dig "csi" "driver" "" .) $old) (not (has $pod.status.phase (list "Succeeded" "Failed"))) }}
{{- $users = append $users (print $pod.metadata.namespace "/" $pod.metadata.name) }}
{{- end }}
{{- end }}
{{- end }}
{{- if $users }}
{{- fail (printf "only the driver %s can unmount the volumes of these pods: %s; delete them before you turn it off or rename it" $old (uniq $users | join ", " | abbrev 1000)) }}
{{- end }}
{{- end }}
{{- /* A tool that renders without a cluster might apply the hook as ordinary objects. */}}
{{- if and $driver (lookup "v1" "Namespace" "" "kube-system") }}
{{- $name := print (include "dfnode.fullname" . | trunc 53) "-uninstall" }}
{{- $hook := dict "helm.sh/hook" "pre-delete" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "dfnode.metadata" (list . $name dict) | nindent 2 }}
  annotations:
    {{- toYaml $hook | nindent 4 }}
---
{{ include "dfnode.right" (dict "root" . "account" $name "kind" "ClusterRole" "resource" "pods" "verbs" "list" "annotations" $hook) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "dfnode.metadata" (list . $name dict) | nindent 2 }}
  annotations:
    {{- toYaml $hook | nindent 4 }}
    helm.sh/hook-weight: "1"
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 240
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels:
        {{- omit (merge dict (.Values.podLabels | default dict) (.Values.commonLabels | default dict)) "app.kubernetes.io/name" | toYaml | nindent 8 }}
    spec:
      restartPolicy: Never
      {{- include "dfnode.apiPod" (list . $name (list "check-volumes" $driver)) | nindent 6 }}
{{- end }}
