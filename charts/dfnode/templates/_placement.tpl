{{/* The key of the startup taint, or nothing if that is off. `--reuse-values` from an older chart lacks the default. */}}
{{- define "dfnode.startupTaint" -}}
{{- $taint := .Values.startupTaint | default dict }}
{{- if $taint.enabled }}
{{- $taint.key | default "startup-taint.cluster-autoscaler.kubernetes.io/dfnode" }}
{{- end }}
{{- end }}

{{/* The affinity and tolerations of the DaemonSet. On a virtual host, such as Fargate's, its pod would never start. */}}
{{- define "dfnode.placement" -}}
{{- $affinity := .Values.affinity | default dict | deepCopy }}
{{- $hosts := $affinity.nodeAffinity | default dict }}
{{- $required := $hosts.requiredDuringSchedulingIgnoredDuringExecution | default (dict "nodeSelectorTerms" (list dict)) }}
{{- $real := list
  (dict "key" "eks.amazonaws.com/compute-type" "operator" "NotIn" "values" (list "fargate"))
  (dict "key" "type" "operator" "NotIn" "values" (list "virtual-kubelet")) }}
{{- range $required.nodeSelectorTerms }}
{{- $_ := set . "matchExpressions" (concat (.matchExpressions | default list) $real) }}
{{- end }}
{{- $_ := set $affinity "nodeAffinity" (set $hosts "requiredDuringSchedulingIgnoredDuringExecution" $required) }}
{{- $tolerations := .Values.tolerations | default list }}
{{- if and (include "dfnode.startupTaint" .) (not (has (dict "operator" "Exists") $tolerations)) }}
{{- $tolerations = append $tolerations (dict "key" (include "dfnode.startupTaint" .) "operator" "Exists") }}
{{- end }}
{{- dict "affinity" $affinity "tolerations" $tolerations | toYaml }}
{{- end }}

{{/*
Takes the root context and a toleration without a key. Returns a list with one for each taint of the hosts, except those of
a dead or drained host. It keeps the toleration if Helm has no cluster, or may lack the right to list the hosts.
*/}}
{{- define "dfnode.narrowed" -}}
{{- $hosts := list }}
{{- if include "dfnode.zoneLabel" (first .) }}
{{- $hosts = (lookup "v1" "Node" "" "").items }}
{{- end }}
{{- $keys := list }}
{{- range $hosts }}
{{- range dig "spec" "taints" list . }}
{{- if not (regexMatch `^node\.(cloudprovider\.)?kubernetes\.io/|^karpenter\.sh/|ClusterAutoscaler$` .key) }}
{{- $keys = append $keys .key | uniq }}
{{- end }}
{{- end }}
{{- end }}
{{- $narrowed := list }}
{{- range sortAlpha $keys }}
{{- $narrowed = append $narrowed (merge (dict "key" .) (last $)) }}
{{- end }}
{{- empty $hosts | ternary (rest .) $narrowed | toJson }}
{{- end }}

{{/* Adds a preference for hosts without GPUs to a node affinity, because any pod can keep an autoscaler's host running. */}}
{{- define "dfnode.avoidingGpus" -}}
{{- $absent := list }}
{{- range list "nvidia.com/gpu.present" "karpenter.k8s.aws/instance-gpu-count" "k8s.amazonaws.com/accelerator" "cloud.google.com/gke-accelerator" "kubernetes.azure.com/accelerator" }}
{{- $absent = append $absent (dict "key" . "operator" "DoesNotExist") }}
{{- end }}
{{- $field := "preferredDuringSchedulingIgnoredDuringExecution" }}
{{- $term := dict "weight" 100 "preference" (dict "matchExpressions" $absent) }}
{{- set (deepCopy .) $field (append (get . $field | default list) $term) | toYaml }}
{{- end }}

{{/*
The pod for `dfnode chart`. Takes the root context, the name of its account and the command's arguments.
It needs no node, so it may run outside their pool, which may be empty.
*/}}
{{- define "dfnode.apiPod" -}}
{{- $root := first . }}
{{- $values := $root.Values }}
{{- $tolerations := ($values.cluster | default dict).tolerations | default list }}
{{- range append ($values.tolerations | default list) (dict "key" (include "dfnode.startupTaint" $root) "operator" "Exists") }}
{{- if .key }}
{{- $tolerations = append $tolerations . }}
{{- end }}
{{- end }}
{{- range list "not-ready" "unreachable" }}
{{- $tolerations = append $tolerations (dict "key" (print "node.kubernetes.io/" .) "operator" "Exists" "effect" "NoExecute" "tolerationSeconds" 20) }}
{{- end -}}
# The network of pods and the cluster's DNS may not work yet.
hostNetwork: true
dnsPolicy: Default
enableServiceLinks: false
serviceAccountName: {{ index . 1 | quote }}
terminationGracePeriodSeconds: 5
{{- range $field := list "priorityClassName" "imagePullSecrets" "hostAliases" }}
{{- with get $values $field }}
{{ dict $field . | toYaml }}
{{- end }}
{{- end }}
nodeSelector:
  {{- pick ($values.nodeSelector | default dict) "kubernetes.io/os" "kubernetes.io/arch" | toYaml | nindent 2 }}
tolerations:
  {{- toYaml $tolerations | nindent 2 }}
affinity:
  nodeAffinity:
    {{- include "dfnode.avoidingGpus" dict | nindent 4 }}
securityContext:
  runAsUser: 65534
  runAsGroup: 65534
  seccompProfile:
    type: RuntimeDefault
containers:
  - name: {{ first (last .) }}
    {{- include "dfnode.container" $root | nindent 4 }}
    args:
      {{- prepend (last .) "chart" | toYaml | nindent 6 }}
    resources:
      {{- ($values.cluster | default dict).resources | default dict | toYaml | nindent 6 }}
{{- end }}
