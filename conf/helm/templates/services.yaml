{{- $name := include "respkv.name" . }}
{{- $ports := include "respkv.clientPorts" . | fromYamlArray -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "respkv.labels" . | nindent 4 }}
spec:
  # Gives each pod a name, such as {{ $name }}-0.{{ $name }}. Nodes need it before they are ready, so it is not for clients.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: {{ $name }} }
  ports:
    {{- range $ports }}
    - { name: {{ .name }}, port: {{ int .port }} }
    {{- end }}
    - { name: nodes, port: 16379 }
{{- range $mode, $service := .Values.services }}
{{- if or (eq $mode "clients") $service.enabled }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-{{ $mode }}
  labels: {{- include "respkv.labels" $ | nindent 4 }}
  {{- with $service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with $service.type }}
  type: {{ . }}
  {{- end }}
  # Leads only to pods that are ready.
  selector: { app: {{ $name }} }
  ports:
    {{- range $ports }}
    {{- if eq .service $mode }}
    {{- /* During a rollout, a name leaves out the pods that lack the port. Those of release 0.5.0 name none. */}}
    - { name: {{ .name }}, port: {{ int .port }}{{ if ne .name "clients" }}, targetPort: {{ .name }}{{ end }} }
    {{- end }}
    {{- end }}
{{- end }}
{{- end }}
