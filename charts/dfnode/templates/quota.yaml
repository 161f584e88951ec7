{{- if and .Values.priorityQuota .Values.priorityClassName (ne .Release.Namespace "kube-system") -}}
apiVersion: v1
kind: ResourceQuota
metadata:
  {{- include "dfnode.metadata" (list . (include "dfnode.fullname" .) dict) | nindent 2 }}
spec:
  # The quota only has to exist.
  hard:
    pods: 1M
  scopeSelector:
    matchExpressions:
      - scopeName: PriorityClass
        operator: In
        values: [{{ quote .Values.priorityClassName }}]
{{- end }}
