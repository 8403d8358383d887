{{- $claims := dict "data" .Values.persistence }}
{{- if .Values.backup.enabled }}
{{- $_ := set $claims "backups" .Values.backup.persistence }}
{{- $_ := set $claims "ledger-copy" .Values.backup.ledgerCopy }}
{{- end }}
{{- range $name, $claim := $claims }}
{{- if not $claim.existingClaim }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $.Release.Name }}-{{ $name }}
  labels: {{- include "concordat.labels" $ | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
spec:
  accessModes: [{{ $claim.accessMode }}]
  {{- with $claim.storageClass }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources:
    requests:
      storage: {{ $claim.size }}
{{- end }}
{{- end }}
