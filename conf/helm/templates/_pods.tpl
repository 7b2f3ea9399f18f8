{{/* What the pods of the nodes and that of the metrics share. Both meet the Pod Security level `restricted`. */}}

{{- define "respkv.podLabels" -}}
{{ include "respkv.labels" . }}
{{- with .Values.podLabels }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* Given the root and further annotations. A changed checksum makes Kubernetes replace the pods. */}}
{{- define "respkv.podAnnotations" -}}
{{- $root := first . }}
{{- $all := merge dict (last .) $root.Values.podAnnotations }}
{{- if $root.Values.secret.password }}
{{- $_ := set $all "checksum/secret" (include "respkv.secretConf" $root | sha256sum) }}
{{- end }}
{{- toYaml $all }}
{{- end }}

{{- define "respkv.pod" -}}
automountServiceAccountToken: false
# A Service of some other program could otherwise set variables such as RESPKV_PORT.
enableServiceLinks: false
securityContext:
  {{- $context := dict "runAsNonRoot" true "seccompProfile" (dict "type" "RuntimeDefault") }}
  {{- /* Otherwise each start changes the owner of all files, after which a node may take its directory for a copy. */}}
  {{- $_ := set $context "fsGroupChangePolicy" "OnRootMismatch" }}
  {{- range $name, $value := .Values.podSecurityContext }}
  {{- if not (kindIs "invalid" $value) }}{{ $_ := set $context $name $value }}{{ end }}
  {{- end }}
  {{- toYaml $context | nindent 2 }}
{{- with concat .Values.image.pullSecrets ((.Values.global).imagePullSecrets | default list) }}
imagePullSecrets:
  {{- range . }}
  - name: {{ if kindIs "map" . }}{{ quote .name }}{{ else }}{{ quote . }}{{ end }}
  {{- end }}
{{- end }}
{{- range $name := list "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $name }}
{{ toYaml (dict $name .) }}
{{- end }}
{{- end }}
{{- end }}

{{- define "respkv.container" -}}
{{- $hasRegistry := regexMatch "^([^/]*[.:][^/]*|localhost)/" .Values.image.repository -}}
{{- $registry := $hasRegistry | ternary "" ((.Values.global).imageRegistry | default "") -}}
image: "{{ with $registry }}{{ trimSuffix "/" . }}/{{ end }}{{ .Values.image.repository }}{{ with .Values.image.tag }}:{{ . }}{{ end }}"
{{- with .Values.image.pullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/* How `respkv ready`, `metrics`, `status` and the other commands reach a node. */}}
{{- define "respkv.commandEnv" -}}
- { name: RESPKV_PORT, value: {{ include "respkv.port" . | quote }} }
{{- if include "respkv.onlyTls" . }}
- { name: RESPKV_TLS, value: "true" }
- { name: RESPKV_CACERT, value: /etc/respkv-tls/ca.crt }
- { name: RESPKV_CERT, value: /etc/respkv-tls/tls.crt }
- { name: RESPKV_KEY, value: /etc/respkv-tls/tls.key }
{{- end }}
{{- end }}

{{- define "respkv.tlsMount" -}}
- { name: tls, mountPath: /etc/respkv-tls, readOnly: true }
{{- end }}

{{/* With items, an event of the pod names a key that the Secret lacks. */}}
{{- define "respkv.tlsVolume" -}}
- name: tls
  secret:
    secretName: {{ quote .Values.tls.existingSecret }}
    defaultMode: 0440
    items: [{ key: tls.crt, path: tls.crt }, { key: tls.key, path: tls.key }, { key: ca.crt, path: ca.crt }]
{{- end }}
