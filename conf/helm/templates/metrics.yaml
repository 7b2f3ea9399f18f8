{{- $includes := include "respkv.includes" . | fromYamlArray }}
{{- if .Values.metrics.enabled }}
{{- $name := printf "%s-metrics" (include "respkv.name" .) }}
{{- $monitor := .Values.metrics.serviceMonitor }}
{{- $user := .Values.metrics.user }}
{{- $onlyTls := include "respkv.onlyTls" . -}}
# One pod serves the figures of all nodes to Prometheus, also of those that are not ready.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{- include "respkv.labels" . | nindent 4 }}
spec:
  replicas: 1
  selector: { matchLabels: { app: {{ $name }} } }
  template:
    metadata:
      labels:
        app: {{ $name }}
        {{- include "respkv.podLabels" . | nindent 8 }}
      annotations:
        {{- $scrape := $monitor.enabled | ternary dict (dict "prometheus.io/scrape" "true" "prometheus.io/port" "9121") }}
        {{- include "respkv.podAnnotations" (list . $scrape) | nindent 8 }}
    spec:
      {{- include "respkv.pod" . | nindent 6 }}
      containers:
        - name: metrics
          {{- include "respkv.container" . | nindent 10 }}
          args: [metrics, --host, {{ include "respkv.name" . }}{{ if not $user }}, --conf, /etc/respkv{{ if $includes }}-metrics/metrics{{ else }}/secret{{ end }}.conf{{ end }}, --bind, {{ include "respkv.hasEarlierImage" . | empty | ternary "*" "0.0.0.0" | quote }}]
          env:
            {{- include "respkv.commandEnv" . | nindent 12 }}
            {{- if $user }}
            - { name: RESPKV_USER, value: {{ quote $user }} }
            - name: REDISCLI_AUTH
              valueFrom: { secretKeyRef: { name: {{ quote .Values.metrics.existingSecret }}, key: password } }
            {{- end }}
            {{- with .Values.metrics.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports: [{ name: metrics, containerPort: 9121 }]
          # Not /metrics, which has the status 503 until a node answers.
          readinessProbe: { tcpSocket: { port: metrics } }
          resources: {{- toYaml .Values.metrics.resources | nindent 12 }}
          volumeMounts:
            - { name: tmp, mountPath: /tmp }
            {{- if not $user }}
            - { name: secret, mountPath: /etc/respkv, readOnly: true }
            {{- if $includes }}
            - { name: conf, mountPath: /etc/respkv-metrics, readOnly: true }
            {{- end }}
            {{- end }}
            {{- if $onlyTls }}
            {{- include "respkv.tlsMount" . | nindent 12 }}
            {{- end }}
      volumes:
        - { name: tmp, emptyDir: {} }
        {{- if not $user }}
        - { name: secret, secret: { secretName: {{ include "respkv.secretName" . | quote }}, defaultMode: 0440 } }
        {{- if $includes }}
        - { name: conf, configMap: { name: {{ include "respkv.name" . }}, defaultMode: 0440 } }
        {{- end }}
        {{- end }}
        {{- if $onlyTls }}
        {{- include "respkv.tlsVolume" . | nindent 8 }}
        {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    app: {{ $name }}
    {{- include "respkv.labels" . | nindent 4 }}
spec:
  selector: { app: {{ $name }} }
  ports: [{ name: metrics, port: 9121 }]
{{- if $monitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  labels: {{- merge (include "respkv.labels" . | fromYaml) $monitor.labels | toYaml | nindent 4 }}
spec:
  selector: { matchLabels: { app: {{ $name }} } }
  endpoints: [{ port: metrics, interval: {{ $monitor.interval }} }]
{{- end }}
{{- end }}
