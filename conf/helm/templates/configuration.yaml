{{- include "respkv.check" . -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "respkv.name" . }}
  labels: {{- include "respkv.labels" . | nindent 4 }}
data:
  # The same for all nodes. Pods beyond the first three join by themselves.
  respkv.conf: |
    {{- include "respkv.conf" . | nindent 4 }}
  {{- with include "respkv.includes" . | fromYamlArray }}
  # Where the probes and `respkv metrics` look for the password, in the same order as a node.
  probe.conf: |
    {{- range . }}
    include {{ include "respkv.quoted" ((.mount).mountPath | default .path) }}
    {{- end }}
    include /etc/respkv-at-start/secret.conf
  metrics.conf: |
    {{- range . }}
    {{- if .isInSecret }}
    include {{ include "respkv.quoted" .path }}
    {{- end }}
    {{- end }}
    include /etc/respkv/secret.conf
  {{- end }}
{{- if .Values.secret.password }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "respkv.secretName" . }}
  labels: {{- include "respkv.labels" . | nindent 4 }}
  # Running nodes still need it after a change to secret.existingSecret.
  annotations: { helm.sh/resource-policy: keep }
data:
  secret.conf: {{ include "respkv.secretConf" . | b64enc | quote }}
  password: {{ .Values.secret.password | b64enc | quote }}
{{- end }}
{{- if .Values.serviceAccount.create }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "respkv.serviceAccountName" . | quote }}
  labels: {{- include "respkv.labels" . | nindent 4 }}
  annotations: {{- toYaml .Values.serviceAccount.annotations | nindent 4 }}
{{- end }}
