{{- if .Values.ingress.enabled }}
{{- if not .Values.config.http.trusted_proxies }}
{{- fail "Set config.http.trusted_proxies to the network of the ingress controller's pods. Otherwise the node ignores their X-Forwarded-* headers." }}
{{- end }}
{{- $host := required "Set ingress.host to the node's public host name." .Values.ingress.host }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ .Release.Name | quote }}
  labels: {{- include "concordat.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.ingress.annotations }}
spec:
  {{- with .Values.ingress.className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  tls:
    - hosts: [{{ quote $host }}]
      {{- with .Values.ingress.tlsSecret }}
      secretName: {{ quote . }}
      {{- end }}
  rules:
    - host: {{ quote $host }}
      http:
        paths:
          - path: {{ quote .Values.ingress.path }}
            pathType: Prefix
            backend:
              service:
                name: {{ .Release.Name }}-http
                port:
                  number: {{ .Values.service.port }}
{{- end }}
