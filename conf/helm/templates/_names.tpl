{{/* Names and ports. The selectors are `app: NAME`, and Kubernetes refuses to change them. */}}

{{- define "respkv.name" -}}
{{- $usual := contains "respkv" .Release.Name | ternary .Release.Name (print .Release.Name "-respkv") -}}
{{- .Values.fullnameOverride | default $usual -}}
{{- end }}

{{/* What follows the name of a pod in its host name. */}}
{{- define "respkv.domain" -}}
{{- include "respkv.name" . }}{{ with .Values.clusterDomain }}.{{ $.Release.Namespace }}.svc.{{ . }}{{ end -}}
{{- end }}

{{- define "respkv.secretName" -}}
{{- .Values.secret.existingSecret | default (include "respkv.name" .) -}}
{{- end }}

{{- define "respkv.serviceAccountName" -}}
{{- .Values.serviceAccount.name | default (.Values.serviceAccount.create | ternary (include "respkv.name" .) "") -}}
{{- end }}

{{/* Kubernetes refuses to change the class, so a global value counts only for a new StatefulSet. "-" is no class. */}}
{{- define "respkv.storageClass" -}}
{{- $class := (.Values.global).storageClass | default (.Values.global).defaultStorageClass | default "" }}
{{- if $class }}
{{- range lookup "apps/v1" "StatefulSet" .Release.Namespace (include "respkv.name" .) | dig "spec" "volumeClaimTemplates" list }}
{{- $class = hasKey .spec "storageClassName" | ternary (.spec.storageClassName | default "-") "" }}
{{- end }}
{{- end }}
{{- .Values.storage.className | default $class -}}
{{- end }}

{{/* The release in the tag of the image, as in 0.8.0 or v0.8.0-arm64. Empty for other tags. */}}
{{- define "respkv.imageRelease" -}}
{{- $tag := regexFind `:v?((0|[1-9][0-9]?)\.){2}(0|[1-9][0-9]?)([-_:@]|$)` (print .Values.image.repository ":" .Values.image.tag) }}
{{- regexFind `[0-9.]+` $tag -}}
{{- end }}

{{/* Empty unless the image is of release 0.6.0, whose node would not start with the options that came later. */}}
{{- define "respkv.hasEarlierImage" -}}
{{- regexFind `:v?0\.6\.0:?(@|$)` (print .Values.image.repository ":" .Values.image.tag) -}}
{{- end }}

{{/* `helm upgrade --reuse-values` does not add the defaults of new values. */}}
{{- define "respkv.waitSeconds" -}}
{{- $seconds := dig "waitSeconds" 2592000 (.Values.quorumGuard | default dict) | int }}
{{- include "respkv.hasEarlierImage" . | empty | ternary $seconds 0 -}}
{{- end }}

{{- define "respkv.labels" -}}
app.kubernetes.io/name: respkv
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Empty if the port 6379 is open. */}}
{{- define "respkv.onlyTls" -}}
{{- if and .Values.tls.enabled (not .Values.tls.keepPlainPort) }}true{{ end -}}
{{- end }}

{{/* The port that a node announces. */}}
{{- define "respkv.port" -}}
{{- if include "respkv.onlyTls" . }}{{ int .Values.tls.port }}{{ else }}6379{{ end -}}
{{- end }}

{{/* The open ports for clients, as a list in YAML. */}}
{{- define "respkv.clientPorts" -}}
{{- $onlyTls := not (empty (include "respkv.onlyTls" .)) }}
{{- if not $onlyTls }}
- { name: clients, service: clients, port: 6379, tls: false }
{{- end }}
{{- if .Values.tls.enabled }}
- { name: tls, service: clients, port: {{ int .Values.tls.port }}, tls: true }
{{- end }}
{{- range $mode := list "standalone" "sentinel" "shard" }}
{{- with get $.Values.services $mode }}
{{- if .enabled }}
- { name: {{ $mode }}, service: {{ $mode }}, port: {{ int .port }}, tls: {{ dig "tls" $onlyTls . }} }
{{- end }}
{{- end }}
{{- end }}
{{- end }}
