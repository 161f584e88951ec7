{{- /*
Stops an upgrade with a mistake in `config` or `image` before it reaches the DaemonSet. Even a stalled update spreads,
because Kubernetes replaces every old pod that is not ready for a moment.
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
{{- $beside := index $ready (randInt 0 (len $ready)) -}}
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
        {{- /* The files and variables that these keys need are missing here. */}}
        dfnode.toml: |
          {{- include "dfnode.toml" (omit (.Values.config | default dict) "cacert" "join-file" "source") | trim | nindent 10 }}
    spec:
      restartPolicy: Never
      # It runs beside a ready pod, because with these tolerations the scheduler might choose a dead host.
      {{- pick $beside "nodeName" "serviceAccountName" "tolerations" | toYaml | nindent 6 }}
      hostNetwork: true
      enableServiceLinks: false
      automountServiceAccountToken: false
      imagePullSecrets: {{ .Values.imagePullSecrets | default list | toJson }}
      securityContext: {{ .Values.podSecurityContext | default dict | toJson }}
      containers:
        - name: check
          {{- include "dfnode.container" . | nindent 10 }}
          args: [config, check, --data=/var/lib/dfnode]
          env:
            {{- include "dfnode.env" (set (pick . "Release" "Chart") "Values" (omit .Values "extraEnv")) | nindent 12 }}
          resources:
            {{- .Values.containerd.resources | default dict | toYaml | nindent 12 }}
          volumeMounts:
            - name: config
              mountPath: /etc/dfnode
      volumes:
        - name: config
          downwardAPI:
            items:
              - path: dfnode.toml
                fieldRef:
                  fieldPath: metadata.annotations['dfnode.toml']
{{- end }}
