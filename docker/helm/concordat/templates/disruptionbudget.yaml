{{- with .Values.siblings }}
{{- if has $.Release.Name . }}
{{- fail "List only the other releases in `siblings`, and set it in one release." }}
{{- end }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  # A pod with two budgets can never be evicted. With a fixed name, Helm refuses the second.
  name: concordat-siblings
  labels: {{- include "concordat.labels" $ | nindent 4 }}
spec:
  # maxUnavailable would overlook a release whose pod is deleted and not yet created again.
  minAvailable: {{ len . }}
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchExpressions:
      - key: app.kubernetes.io/instance
        operator: In
        values: {{ append . $.Release.Name | toJson }}
{{- end }}
