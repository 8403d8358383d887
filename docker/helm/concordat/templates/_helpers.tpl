{{- define "concordat.labels" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{- define "concordat.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: node
{{- end }}

{{/* The port of an address such as 0.0.0.0:7400. */}}
{{- define "concordat.port" -}}
{{ splitList ":" . | last }}
{{- end }}

{{- define "concordat.scheme" -}}
{{ if .Values.config.http.tls_certificate }}HTTPS{{ else }}HTTP{{ end }}
{{- end }}

{{/* The settings for node.toml, as JSON. The Ingress provides the default public URL. */}}
{{- define "concordat.settings" -}}
{{- $settings := deepCopy .Values.config }}
{{- with .Values.ingress }}
{{- if .enabled }}
{{- $url := printf "https://%s%s" .host (trimSuffix "/" .path) }}
{{- $settings = mergeOverwrite (dict "console" (dict "public_url" $url)) $settings }}
{{- end }}
{{- end }}
{{- toPrettyJson $settings }}
{{- end }}

{{/* What the containers share, so that a command works the same in each. */}}
{{- define "concordat.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
workingDir: /var/lib/concordat
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
env:
  {{- if .Values.backup.enabled }}
  - name: CONCORDAT_LEDGER_COPY
    value: /var/lib/ledger-copy
  {{- end }}
  {{- with .Values.env }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- with .Values.envFrom }}
envFrom: {{- toYaml . | nindent 2 }}
{{- end }}
volumeMounts:
  - name: data
    mountPath: /var/lib/concordat
  - name: tmp
    mountPath: /tmp
  - name: chart
    mountPath: /run/concordat/chart
    readOnly: true
  {{- if .Values.backup.enabled }}
  - name: backups
    mountPath: /var/lib/backups
  - name: ledger-copy
    mountPath: /var/lib/ledger-copy
  {{- end }}
  {{- range $index, $name := .Values.secrets }}
  - name: secret-{{ $index }}
    mountPath: /run/concordat/secrets/{{ $name }}
    readOnly: true
  {{- end }}
  {{- with .Values.extraVolumeMounts }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end }}
