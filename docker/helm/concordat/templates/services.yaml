{{- range $port, $service := dict "http" .Values.service "peer" .Values.peerService }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $.Release.Name }}-{{ $port }}
  labels: {{- include "concordat.labels" $ | nindent 4 }}
  {{- with $service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $service.type }}
  # A node is not ready without a quorum, and cannot regain one unless its peers can reach it.
  publishNotReadyAddresses: {{ or (eq $port "peer") $service.publishNotReadyAddresses }}
  {{- with $service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{- toYaml . | nindent 4 }}
  {{- end }}
  selector:
    {{- include "concordat.selector" $ | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ $.Release.Name }}-0
  ports:
    # Traefik uses TLS for a port that is named https.
    - name: {{ eq $port "http" | ternary (include "concordat.scheme" $ | lower) $port }}
      port: {{ $service.port }}
      targetPort: {{ $port }}
      {{- with $service.nodePort }}
      nodePort: {{ . }}
      {{- end }}
{{- end }}
