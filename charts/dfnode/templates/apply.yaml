{{- /*
Applies the values `cluster` through the node of its host. It is a Deployment and no hook, so that it also follows
rollbacks and plain `kubectl apply`, and goes on after an outage. Downloads do not need it.
*/}}
{{- if include "dfnode.wishes" . }}
{{- $cluster := .Values.cluster }}
{{- $nodes := include "dfnode.selectorLabels" . | fromYaml }}
{{- $selector := merge (dict "app.kubernetes.io/name" (print (include "dfnode.name" . | trunc 57) "-apply")) $nodes }}
{{- $tolerations := $cluster.tolerations | default list }}
{{- /* A pool may have a taint of its own, which must not fail the upgrade of somebody who lists nothing. */}}
{{- $pool := omit (.Values.nodeSelector | default dict) "kubernetes.io/os" "kubernetes.io/arch" }}
{{- $idleInPool := and (or $pool .Values.affinity) (not (or $cluster.pins $cluster.blocks $cluster.settings)) }}
{{- range .Values.tolerations }}
{{- if .key }}
{{- $tolerations = append $tolerations . }}
{{- else if $idleInPool }}
{{- $tolerations = concat $tolerations (include "dfnode.narrowed" (list $ .) | fromJsonArray) }}
{{- end }}
{{- end }}
{{- $env := dict
  "DFNODE_DATA" "/run/dfnode"
  "DFNODE_SECRET_LINKS" "/etc/dfnode-env/..data:/etc/dfnode-pull/..data"
  "HF_ENDPOINT" (get (.Values.config | default dict) "hub-upstream")
  "MODELSCOPE_ENDPOINT" (get (.Values.config | default dict) "modelscope-upstream")
  "REGISTRY_AUTH_FILE" (and $cluster.pullSecret "/etc/dfnode-pull/config.json") }}
{{- range .Values.extraEnv }}
{{- $_ := unset $env .name }}
{{- end }}
{{- $envFrom := .Values.extraEnvFrom | default list }}
{{- with $cluster.envSecret }}
{{- $envFrom = append $envFrom (dict "secretRef" (dict "name" .)) }}
{{- end -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "dfnode.metadata" (list . (include "dfnode.applyName" .) dict) | nindent 2 }}
spec:
  replicas: 1
  revisionHistoryLimit: 1
  # Pods of two revisions would undo each other's changes.
  strategy:
    type: Recreate
  selector:
    matchLabels:
      {{- toYaml $selector | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "dfnode.labels" (list . .Values.podLabels) | fromYaml | merge dict $selector | toYaml | nindent 8 }}
      annotations:
        {{- $annotations := dict "cluster.json" (include "dfnode.wishes" .) "cluster-autoscaler.kubernetes.io/safe-to-evict" "true" }}
        {{- merge $annotations (omit (.Values.podAnnotations | default dict) "prometheus.io/scrape") | toYaml | nindent 8 }}
    spec:
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      enableServiceLinks: false
      automountServiceAccountToken: false
      serviceAccountName: {{ include "dfnode.serviceAccountName" . | quote }}
      terminationGracePeriodSeconds: 5
      {{- range $field := list "priorityClassName" "nodeSelector" "imagePullSecrets" "dnsConfig" "hostAliases" }}
      {{- with get $.Values $field }}
      {{- dict $field . | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
      tolerations:
        {{- toYaml $tolerations | nindent 8 }}
      affinity:
        nodeAffinity:
          {{- include "dfnode.avoidingGpus" ((.Values.affinity | default dict).nodeAffinity | default dict) | nindent 10 }}
        podAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- toYaml $nodes | nindent 18 }}
      securityContext:
        {{- .Values.podSecurityContext | default dict | toYaml | nindent 8 }}
      containers:
        - name: apply
          {{- include "dfnode.container" . | nindent 10 }}
          args: [apply, /etc/dfnode/cluster.json, --watch]
          env:
            {{- range $name, $value := $env }}
            {{- if $value }}
            - name: {{ $name }}
              value: {{ quote $value }}
            {{- end }}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with $envFrom }}
          envFrom:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          # The pod becomes ready when all is applied, and its events say what is missing until then.
          startupProbe:
            exec:
              command: [/usr/bin/dfnode, apply, /etc/dfnode/cluster.json, --dry-run]
            periodSeconds: 2
            timeoutSeconds: 30
            failureThreshold: 1000000
          resources:
            {{- $cluster.resources | default dict | toYaml | nindent 12 }}
          volumeMounts:
            - name: config
              mountPath: /etc/dfnode
              readOnly: true
            - name: dfnode-socket
              mountPath: /run/dfnode
              readOnly: true
            {{- range $name, $secret := dict "dfnode-pull" $cluster.pullSecret "dfnode-env" $cluster.envSecret }}
            {{- if $secret }}
            - name: {{ $name }}
              mountPath: /etc/{{ $name }}
              readOnly: true
            {{- end }}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: config
          downwardAPI:
            items:
              - path: cluster.json
                fieldRef:
                  fieldPath: metadata.annotations['cluster.json']
        - name: dfnode-socket
          hostPath:
            path: {{ include "dfnode.socketDir" . | quote }}
            type: DirectoryOrCreate
        {{- with $cluster.pullSecret }}
        - name: dfnode-pull
          secret:
            secretName: {{ quote . }}
            defaultMode: 256  # 0400
            items:
              - key: .dockerconfigjson
                path: config.json
        {{- end }}
        {{- with $cluster.envSecret }}
        - name: dfnode-env
          secret:
            secretName: {{ quote . }}
            defaultMode: 256
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- end }}
