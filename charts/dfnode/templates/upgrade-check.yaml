{{- /*
Stops an upgrade with a mistake in the values before it reaches the DaemonSet. Even a stalled update spreads,
because Kubernetes replaces every old pod that is not ready for a moment.

The check takes its arguments, variables and volumes from the new DaemonSet, so that it sees what a node would.
*/}}
{{- $ready := list }}
{{- $selector := include "dfnode.selectorLabels" . | fromYaml }}
{{- if .Release.IsUpgrade }}
{{- range $pod := (lookup "v1" "Pod" .Release.Namespace "").items }}
{{- $labels := pick ($pod.metadata.labels | default dict) "app.kubernetes.io/name" "app.kubernetes.io/instance" }}
{{- range $pod.status.conditions }}
{{- if and (deepEqual $labels $selector) (eq .type "Ready") (eq .status "True") }}
{{- $ready = append $ready $pod.spec }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- if $ready }}
{{- $beside := first $ready }}
{{- /* The ConfigMap with new certificates comes only after this Job, and a node starts without its join-file. */}}
{{- $values := omit .Values "caCertificates" }}
{{- $config := omit (.Values.config | default dict) "join-file" }}
{{- $_ := set $values "config" (eq (get $config "cacert") "/etc/dfnode/ca.pem" | ternary (omit $config "cacert") $config) }}
{{- $context := set (pick . "Release" "Chart" "Capabilities" "Template") "Values" $values }}
{{- $pod := (include (print .Template.BasePath "/daemonset.yaml") $context | fromYaml).spec.template }}
{{- $node := first $pod.spec.containers }}
{{- /* The Job must not wait for a Secret or ConfigMap that the same upgrade brings. It fails if it needs one. */}}
{{- $sources := concat $pod.spec.volumes ($node.envFrom | default list) }}
{{- range concat $pod.spec.volumes $node.env }}
{{- $sources = concat $sources (dig "projected" "sources" list .) (list (.valueFrom | default dict)) }}
{{- end }}
{{- range $sources }}
{{- range pick . "secret" "secretRef" "secretKeyRef" "configMap" "configMapRef" "configMapKeyRef" }}
{{- $_ := set . "optional" true }}
{{- end }}
{{- end }}
{{- $cluster := .Values.cluster | default dict }}
{{- $hasWishes := or $cluster.pins $cluster.blocks $cluster.settings -}}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "dfnode.metadata" (list . (print (include "dfnode.fullname" . | trunc 57) "-check") dict) | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 600
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      {{- with merge dict (.Values.podLabels | default dict) (.Values.commonLabels | default dict) }}
      labels:
        {{- omit . "app.kubernetes.io/name" | toYaml | nindent 8 }}
      {{- end }}
      annotations:
        dfnode.toml: {{ get $pod.metadata.annotations "dfnode.toml" | toJson }}
        cluster.json: {{ include "dfnode.wishes" . | toJson }}
    spec:
      restartPolicy: Never
      # It runs beside a ready pod, because with these tolerations the scheduler might choose a dead host.
      # The scheduler takes one of these hosts that has room.
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              {{- range chunk 100 $ready | first }}
              - matchFields:
                  - {key: metadata.name, operator: In, values: [{{ quote .nodeName }}]}
              {{- end }}
      {{- pick $beside "priorityClassName" "serviceAccountName" "tolerations" | toYaml | nindent 6 }}
      {{- pick $pod.spec "hostNetwork" "dnsPolicy" "dnsConfig" "hostAliases" "enableServiceLinks" "automountServiceAccountToken" "imagePullSecrets" "securityContext" | toYaml | nindent 6 }}
      containers:
        - name: check
          {{- include "dfnode.container" . | nindent 10 }}
          args: {{ concat (list "config" "check") (rest $node.args) | toJson }}
          {{- pick $node "env" "envFrom" "volumeMounts" | toYaml | nindent 10 }}
          resources: {{ .Values.containerd.resources | default dict | toJson }}
        {{- if $hasWishes }}
        - name: check-cluster
          {{- include "dfnode.container" . | nindent 10 }}
          args: [apply, /etc/dfnode/cluster.json, --check]
          resources: {{ .Values.containerd.resources | default dict | toJson }}
          volumeMounts:
            - name: dfnode-wishes
              mountPath: /etc/dfnode
        {{- end }}
      volumes:
        {{- toYaml $pod.spec.volumes | nindent 8 }}
        - name: dfnode-wishes
          downwardAPI:
            items:
              - path: cluster.json
                fieldRef:
                  fieldPath: metadata.annotations['cluster.json']
{{- end }}
