{{- include "dfnode.checkUpgrade" . }}
{{- $containerd := .Values.containerd }}
{{- $hasToken := include "dfnode.zoneLabel" . }}
{{- $hasOwnTmp := false }}
{{- range .Values.extraVolumeMounts }}
{{- $hasOwnTmp = or $hasOwnTmp (eq (clean .mountPath) "/tmp") }}
{{- end -}}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  {{- include "dfnode.metadata" (list . (include "dfnode.fullname" .) dict) | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "dfnode.selectorLabels" . | nindent 6 }}
  {{- pick .Values "minReadySeconds" "revisionHistoryLimit" "updateStrategy" | toYaml | nindent 2 }}
  template:
    metadata:
      labels:
        {{- include "dfnode.labels" (list . .Values.podLabels) | nindent 8 }}
      annotations:
        # Each pod carries its own configuration, so a mistake in a later revision cannot reach it.
        dfnode.toml: |
          {{- include "dfnode.config" . | trim | nindent 10 }}
        kubectl.kubernetes.io/default-container: dfnode
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      # containerd reaches the mirror on the host's loopback address, which other pods cannot reach.
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      # The variables for a Service named dfnode-… could be taken for settings.
      enableServiceLinks: false
      automountServiceAccountToken: false
      serviceAccountName: {{ include "dfnode.serviceAccountName" . | quote }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      {{- include "dfnode.placement" . | nindent 6 }}
      {{- range $field := list "priorityClassName" "nodeSelector" "imagePullSecrets" "dnsConfig" "hostAliases" }}
      {{- with get $.Values $field }}
      {{- dict $field . | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
      {{- with .Values.podSecurityContext }}
      securityContext:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: dfnode
          {{- include "dfnode.container" . | nindent 10 }}
          args:
            {{- prepend (.Values.extraArgs | default list) "run" | toYaml | nindent 12 }}
          env:
            {{- include "dfnode.env" . | nindent 12 }}
          {{- with .Values.extraEnvFrom }}
          envFrom:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            {{- range $name, $port := .Values.ports }}
            - name: {{ $name }}
              containerPort: {{ $port }}
            {{- end }}
            {{- if include "dfnode.podUpstreams" . }}
            - name: pods
              containerPort: {{ include "dfnode.podProxyPort" . }}
            {{- end }}
          {{- range $probe, $path := dict "startupProbe" "/healthz" "livenessProbe" "/healthz" "readinessProbe" "/readyz" }}
          {{- with get $.Values $probe }}
          {{ $probe }}:
            httpGet:
              host: 127.0.0.1
              port: {{ $.Values.ports.status }}
              path: {{ $path }}
            {{- $isKnown := semverCompare ">=1.21.0-0" $.Capabilities.KubeVersion.Version }}
            {{- $isKnown | ternary . (omit . "terminationGracePeriodSeconds") | toYaml | nindent 12 }}
          {{- end }}
          {{- end }}
          resources:
            {{- .Values.resources | default dict | toYaml | nindent 12 }}
          volumeMounts:
            - name: config
              mountPath: /etc/dfnode
              readOnly: true
            - name: data
              mountPath: /var/lib/dfnode
            - name: dfnode-socket
              mountPath: /run/dfnode
            {{- if not $hasOwnTmp }}
            - name: dfnode-tmp
              mountPath: /tmp
            {{- end }}
            {{- if .Values.hostCertificates }}
            - name: dfnode-host-certificates
              mountPath: /etc/ssl/host
              readOnly: true
            {{- end }}
            {{- if .Values.hostResolvConf }}
            - name: dfnode-host-resolver
              mountPath: /etc/dfnode-host/resolv.conf
              readOnly: true
            {{- end }}
            {{- if $containerd.root }}
            - name: dfnode-containerd-content
              mountPath: {{ print (clean $containerd.root) "/io.containerd.content.v1.content" | quote }}
              readOnly: true
            {{- end }}
            {{- if $hasToken }}
            - name: dfnode-token
              mountPath: /var/run/secrets/kubernetes.io/serviceaccount
              readOnly: true
            {{- end }}
            {{- if $containerd.enabled }}
            # For `dfnode doctor`.
            {{- include "dfnode.hostMounts" (list $containerd true) | nindent 12 }}
            # The node finds the certificate authorities of registries here.
            - name: containerd-hosts
              mountPath: /etc/containerd/certs.d
              readOnly: true
            {{- if $containerd.dockerCerts }}
            - name: docker-certs
              mountPath: /etc/docker/certs.d
              readOnly: true
            {{- end }}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        {{- if $containerd.enabled }}
        # A container of its own takes hosts.toml back even if the node hangs or cannot start.
        - name: mirror
          {{- include "dfnode.container" . | nindent 10 }}
          {{- $setup := list "setup" "containerd" (print "--proxy=127.0.0.1:" .Values.ports.proxy) "--root=/host" (print "--hosts-dir=" (clean $containerd.hostsDir)) }}
          args:
            {{- concat $setup (list "--write" "--watch") | toYaml | nindent 12 }}
            {{- if not .Values.hostResolvConf }}
            - --watch-dns=kubernetes.default
            {{- end }}
          # The pod is ready only once the mirror is written. An image of 0.3.0 or older ignores the variable, and passes.
          env:
            - name: DFNODE_SETUP_PROBE
              value: "true"
          startupProbe:
            exec:
              command:
                {{- prepend $setup "/usr/bin/dfnode" | toYaml | nindent 16 }}
            periodSeconds: 2
            timeoutSeconds: 30
            failureThreshold: 1000000
          resources:
            {{- $containerd.resources | default dict | toYaml | nindent 12 }}
          volumeMounts:
            {{- include "dfnode.hostMounts" (list $containerd false) | nindent 12 }}
            {{- with $containerd.socket }}
            - name: containerd-socket
              mountPath: {{ print "/host" (dir .) | quote }}
              readOnly: true
            {{- end }}
        {{- end }}
        {{- if include "dfnode.volumes" . }}
        {{- include "dfnode.volumesContainer" . | nindent 8 }}
        {{- end }}
      volumes:
        - name: config
          projected:
            defaultMode: 256  # 0400
            sources:
              - downwardAPI:
                  items:
                    - path: dfnode.toml
                      fieldRef:
                        fieldPath: metadata.annotations['dfnode.toml']
              {{- if .Values.caCertificates }}
              - configMap:
                  name: {{ include "dfnode.authoritiesName" . | quote }}
              {{- end }}
              - secret:
                  name: {{ include "dfnode.secretName" . | quote }}
                  items:
                    - key: {{ quote .Values.existingSecretKey }}
                      path: cluster.key
        - name: data
          hostPath:
            path: {{ quote .Values.dataDir }}
            type: DirectoryOrCreate
        - name: dfnode-socket
          hostPath:
            path: {{ include "dfnode.socketDir" . | quote }}
            type: DirectoryOrCreate
        - name: dfnode-tmp
          emptyDir: {}
        {{- with .Values.hostCertificates }}
        - name: dfnode-host-certificates
          hostPath:
            path: {{ quote . }}
            type: DirectoryOrCreate
        {{- end }}
        {{- with .Values.hostResolvConf }}
        - name: dfnode-host-resolver
          hostPath:
            path: {{ quote . }}
            type: FileOrCreate
        {{- end }}
        {{- with $containerd.root }}
        # Only the content store, which any user can read once it is mounted.
        - name: dfnode-containerd-content
          hostPath:
            path: {{ print (clean .) "/io.containerd.content.v1.content" | quote }}
            type: DirectoryOrCreate
        {{- end }}
        {{- if $hasToken }}
        - name: dfnode-token
          projected:
            sources:
              - serviceAccountToken:
                  path: token
              - configMap:
                  name: kube-root-ca.crt
                  optional: true
        {{- end }}
        {{- if $containerd.enabled }}
        - name: containerd-config
          hostPath:
            path: {{ quote $containerd.configDir }}
            type: DirectoryOrCreate
        - name: containerd-hosts
          hostPath:
            path: {{ quote $containerd.hostsDir }}
            type: DirectoryOrCreate
        {{- with $containerd.socket }}
        # The folder, because containerd makes a new socket at each start.
        - name: containerd-socket
          hostPath:
            path: {{ dir . | quote }}
            type: DirectoryOrCreate
        {{- end }}
        {{- if $containerd.dockerCerts }}
        - name: docker-certs
          hostPath:
            path: /etc/docker/certs.d
            type: DirectoryOrCreate
        {{- end }}
        {{- end }}
        {{- if include "dfnode.volumes" . }}
        {{- include "dfnode.kubeletFolders" . | nindent 8 }}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
