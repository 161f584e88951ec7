{{/* The value `volumes` as JSON, with the defaults that `--reuse-values` from an older chart lacks. Empty if it is off. */}}
{{- define "dfnode.volumes" -}}
{{- $volumes := .Values.volumes | default dict | deepCopy }}
{{- if $volumes.enabled }}
{{- if not (or $volumes.upstreams $volumes.shares) }}
{{- fail "volumes.enabled is set, but pods could mount nothing; list servers in volumes.upstreams, such as [.huggingface.co, .hf.co], or shares in volumes.shares" }}
{{- end }}
{{- merge $volumes (dict "driverName" "csi.dfnode.io" "kubeletDir" "/var/lib/kubelet") | toJson }}
{{- end }}
{{- end }}

{{/* The container of the CSI driver. */}}
{{- define "dfnode.volumesContainer" -}}
{{- $volumes := include "dfnode.volumes" . | fromJson }}
{{- $kubelet := clean $volumes.kubeletDir -}}
- name: volumes
  {{- omit (include "dfnode.container" . | fromYaml) "securityContext" | toYaml | nindent 2 }}
  # Kubernetes passes a container's mounts on to the host only if the container is privileged.
  securityContext:
    privileged: true
    readOnlyRootFilesystem: true
    runAsNonRoot: false
    runAsUser: 0
  args:
    - csi
    - --data=/var/lib/dfnode
    - {{ print "--name=" $volumes.driverName | quote }}
    - {{ print "--kubelet-dir=" $kubelet | quote }}
    {{- range $volumes.upstreams }}
    - {{ print "--upstream=" . | quote }}
    {{- end }}
    {{- range $volumes.shares }}
    - {{ print "--share=" . | quote }}
    {{- end }}
  env:
    - name: NODE_NAME
      valueFrom:
        fieldRef:
          fieldPath: spec.nodeName
  resources:
    {{- $volumes.resources | default dict | toYaml | nindent 4 }}
  volumeMounts:
    - name: data
      mountPath: /var/lib/dfnode
      readOnly: true
    - name: dfnode-kubelet-pods
      mountPath: {{ print $kubelet "/pods" | quote }}
      mountPropagation: Bidirectional
    - name: dfnode-kubelet-plugins
      mountPath: {{ print $kubelet "/plugins_registry" | quote }}
{{- end }}

{{/* The kubelet's folders. They must exist, so that a wrong kubeletDir shows in the pod's events. */}}
{{- define "dfnode.kubeletFolders" -}}
{{- $kubelet := clean (include "dfnode.volumes" . | fromJson).kubeletDir -}}
- name: dfnode-kubelet-pods
  hostPath:
    path: {{ print $kubelet "/pods" | quote }}
    type: Directory
- name: dfnode-kubelet-plugins
  hostPath:
    path: {{ print $kubelet "/plugins_registry" | quote }}
    type: Directory
{{- end }}
