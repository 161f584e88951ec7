{{- $containerd := .Values.containerd -}}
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
        checksum/config: {{ print (include "dfnode.config" .) .Values.caCertificates | sha256sum | quote }}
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
      {{- range $field := list "priorityClassName" "nodeSelector" "tolerations" "affinity" "imagePullSecrets" "dnsConfig" "hostAliases" }}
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
            - name: DFNODE_ADVERTISE
              valueFrom:
                fieldRef:
                  fieldPath: status.hostIP
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with .Values.extraEnvFrom }}
          envFrom:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            {{- range $name, $port := .Values.ports }}
            - name: {{ $name }}
              containerPort: {{ $port }}
            {{- end }}
          {{- range $probe, $path := dict "startupProbe" "/healthz" "livenessProbe" "/healthz" "readinessProbe" "/readyz" }}
          {{- with get $.Values $probe }}
          {{ $probe }}:
            httpGet:
              host: 127.0.0.1
              port: {{ $.Values.ports.status }}
              path: {{ $path }}
            {{- toYaml . | nindent 12 }}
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
            {{- if $containerd.enabled }}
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
          args:
            - setup
            - containerd
            - --write
            - --watch
            - --watch-dns=kubernetes.default
            - --proxy=127.0.0.1:{{ .Values.ports.proxy }}
            - --root=/host
            - {{ print "--hosts-dir=" (clean $containerd.hostsDir) | quote }}
          resources:
            {{- $containerd.resources | default dict | toYaml | nindent 12 }}
          volumeMounts:
            - name: containerd-config
              mountPath: {{ print "/host" (clean $containerd.configDir) | quote }}
              readOnly: true
            - name: containerd-hosts
              mountPath: {{ print "/host" (clean $containerd.hostsDir) | quote }}
            {{- if $containerd.dockerCerts }}
            - name: docker-certs
              mountPath: /host/etc/docker/certs.d
              readOnly: true
            {{- end }}
        {{- end }}
      volumes:
        - name: config
          projected:
            defaultMode: 256  # 0400
            sources:
              - configMap:
                  name: {{ include "dfnode.fullname" . | quote }}
              - secret:
                  name: {{ include "dfnode.secretName" . | quote }}
                  items:
                    - key: {{ quote .Values.existingSecretKey }}
                      path: cluster.key
        - name: data
          hostPath:
            path: {{ quote .Values.dataDir }}
            type: DirectoryOrCreate
        {{- if $containerd.enabled }}
        - name: containerd-config
          hostPath:
            path: {{ quote $containerd.configDir }}
            type: DirectoryOrCreate
        - name: containerd-hosts
          hostPath:
            path: {{ quote $containerd.hostsDir }}
            type: DirectoryOrCreate
        {{- if $containerd.dockerCerts }}
        - name: docker-certs
          hostPath:
            path: /etc/docker/certs.d
            type: DirectoryOrCreate
        {{- end }}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
