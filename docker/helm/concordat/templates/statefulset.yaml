apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name | quote }}
  labels: {{- include "concordat.labels" . | nindent 4 }}
spec:
  # Unlike a Deployment, a StatefulSet replaces a pod only after the old one has terminated.
  replicas: 1
  # With OrderedReady, an upgrade would never replace a pod that is paused or has no quorum.
  podManagementPolicy: Parallel
  serviceName: {{ .Release.Name }}-peer
  selector:
    matchLabels: {{- include "concordat.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (include "concordat.selector" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      annotations:
        checksum/config: {{ include (print .Template.BasePath "/configmap.yaml") . | sha256sum }}
        kubectl.kubernetes.io/default-container: node
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        seccompProfile:
          type: RuntimeDefault
        fsGroupChangePolicy: OnRootMismatch
        {{- range $name, $value := .Values.podSecurityContext }}
        {{ $name }}: {{ toJson $value }}
        {{- end }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      {{- range $name := list "priorityClassName" "nodeSelector" "tolerations" "affinity" }}
      {{- with get $.Values $name }}
      {{ $name }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: {{ add .Values.drainTimeoutSeconds 30 }}
      initContainers:
        - name: setup
          command:
            - python3
            - /run/concordat/chart/prepare.py
            {{- if .Values.paused }}
            - --paused
            {{- end }}
          {{- include "concordat.container" . | nindent 10 }}
          resources: {{ toJson .Values.resources }}
      containers:
        - name: node
          command: [concordat-node, run, --log-level, {{ .Values.logLevel }}]
          {{- include "concordat.container" . | nindent 10 }}
          resources: {{ toJson .Values.resources }}
          ports:
            - name: peer
              containerPort: {{ include "concordat.port" .Values.config.rpc.listen }}
            - name: http
              containerPort: {{ include "concordat.port" .Values.config.http.listen }}
          # Opening a large store takes long, and a restart would not make it faster.
          startupProbe:
            tcpSocket:
              port: http
            periodSeconds: 2
            failureThreshold: 2147483647
          # Not /readyz, which fails for hours while a new node replays the ledger.
          livenessProbe:
            httpGet:
              path: /healthz
              port: http
              scheme: {{ include "concordat.scheme" . }}
            periodSeconds: 20
            timeoutSeconds: 15
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
              scheme: {{ include "concordat.scheme" . }}
            periodSeconds: 5
            timeoutSeconds: 5
          lifecycle:
            preStop:
              exec:
                # A refusal would not keep the pod, but only skip the draining.
                command: [concordat-node, maintenance, "on", --force, --timeout-seconds, "{{ int .Values.drainTimeoutSeconds }}"]
        {{- if .Values.backup.enabled }}
        - name: backup
          command: [python3, /run/concordat/chart/backup.py]
          args: [/var/lib/backups, "{{ int .Values.backup.hourUtc }}", /tmp/backup-errors]
          {{- include "concordat.container" . | nindent 10 }}
          resources: {{ toJson .Values.backup.resources }}
          # Reports a failed backup as a warning event, and never restarts the container.
          livenessProbe:
            exec:
              command: [sh, -c, "! grep -s . /tmp/backup-errors"]
            timeoutSeconds: 10
            failureThreshold: 2147483647
        {{- end }}
      volumes:
        # Not a volumeClaimTemplate: a pod added by scaling up gets no volume of its own.
        - name: data
          persistentVolumeClaim:
            claimName: {{ .Values.persistence.existingClaim | default (print .Release.Name "-data") | quote }}
        - name: tmp
          emptyDir: {}
        - name: chart
          configMap:
            name: {{ .Release.Name }}-chart
        {{- if .Values.backup.enabled }}
        - name: backups
          persistentVolumeClaim:
            claimName: {{ .Values.backup.persistence.existingClaim | default (print .Release.Name "-backups") | quote }}
        - name: ledger-copy
          persistentVolumeClaim:
            claimName: {{ .Values.backup.ledgerCopy.existingClaim | default (print .Release.Name "-ledger-copy") | quote }}
        {{- end }}
        {{- range $index, $name := .Values.secrets }}
        - name: secret-{{ $index }}
          secret:
            secretName: {{ quote $name }}
            defaultMode: 288 # 0440: the node refuses the default, 0644
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
