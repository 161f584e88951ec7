{{- if not .Values.existingSecret }}
{{- $name := include "dfnode.secretName" . }}
{{- $namespace := .Release.Namespace }}
{{- $entry := .Values.existingSecretKey }}
{{- $key := lookup "v1" "Secret" $namespace $name | dig "data" $entry "" }}
{{- /* A cluster answers with a list even if it has no such objects. */}}
{{- $hasCluster := lookup "v1" "Service" $namespace "" }}
{{- if and .Release.IsUpgrade (not $hasCluster) -}}
# The cluster key stays in the Secret {{ $name }}, which Helm reads only with --dry-run=server.
{{- else }}
{{- if not $key }}
  {{- $create := printf "kubectl -n %s create secret generic %s --from-file=%s=/dev/stdin" $namespace $name $entry }}
  {{- if not $hasCluster }}
    {{- fail (printf "the chart is rendered without a cluster, where each sync would make a new cluster key and split the cluster. For a dry run use --dry-run=server. Otherwise make the key once, unless the Secret exists:\n  dfnode key new | %s\nand set existingSecret=%s" $create $name) }}
  {{- else if lookup "apps/v1" "DaemonSet" $namespace (include "dfnode.fullname" .) }}
    {{- fail (printf "dfnode is installed, but there is no Secret %s with the entry %s, and a new cluster key would split the cluster. Set existingSecret to the Secret with the key in use. If that Secret is lost, restore it first:\n  kubectl -n %s exec daemonset/%s -- dfnode key show | %s" $name $entry $namespace (include "dfnode.fullname" .) $create) }}
  {{- end }}
  {{- $key = randBytes 32 | sha256sum | printf "dfnode-cluster-key-1:%s\n" | b64enc }}
{{- end -}}
apiVersion: v1
kind: Secret
metadata:
  {{- include "dfnode.metadata" (list . $name dict) | nindent 2 }}
  annotations:
    # Otherwise Helm would delete the key as soon as existingSecret names it.
    helm.sh/resource-policy: keep
type: Opaque
data:
  {{ quote $entry }}: {{ quote $key }}
{{- end }}
{{- end }}
