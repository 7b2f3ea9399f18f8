{{/* The two configuration files of a node. */}}

{{/* Helm reads all numbers as floats, and would print 1000000 as 1e+06. */}}
{{- define "respkv.argument" -}}
{{- if kindIs "bool" . }}{{ ternary "yes" "no" . }}
{{- else if kindIs "string" . }}{{ . | default `""` }}
{{- else }}{{ toJson . }}
{{- end -}}
{{- end }}

{{/* Given a directive and its value. YAML reads off as false. */}}
{{- define "respkv.arguments" -}}
{{- if and (has (first .) (list "read-repair" "tls-auth-clients-user")) (eq (toString (last .)) "false") }}off
{{- else }}{{ include "respkv.argument" (last .) }}
{{- end -}}
{{- end }}

{{/* The bytes of a size such as 2Gi (Kubernetes) or 2gb (a directive). */}}
{{- define "respkv.bytes" -}}
{{- $text := include "respkv.argument" . | lower | trimAll `"' ` }}
{{- $units := dict "k" 1e3 "m" 1e6 "g" 1e9 "t" 1e12 "ki" 1024 "mi" 1048576 "gi" 1073741824 "ti" 1099511627776 }}
{{- $unit := regexFind "[a-z]*$" $text | replace "b" "i" }}
{{- mulf (regexFind "^[0-9.]+" $text) (get $units $unit | default 1) | int64 -}}
{{- end }}

{{/* The memory of a node's container in bytes, or 0. */}}
{{- define "respkv.memory" -}}
{{- $resources := .Values.resources | default dict }}
{{- include "respkv.bytes" (($resources.limits).memory | default ($resources.requests).memory | default 0) -}}
{{- end }}

{{/* In MB: what a node takes whatever its data, with the child process that ships the archive. */}}
{{- define "respkv.baseMemory" -}}
{{- add 150 (.Values.archive.url | empty | ternary 0 70) -}}
{{- end }}

{{/*
In MB. A process takes up to 1.5 times maxmemory, plus table-cache-size, 150 MB and 2 bytes for each key (docs/sizing.md).
A tenth of the limit is left for these keys and for the buffers of clients. Half of the limit is the most.
*/}}
{{- define "respkv.maxmemory" -}}
{{- $limit := div (include "respkv.memory" .) 1048576 }}
{{- $cache := div (include "respkv.bytes" (get .Values.config "table-cache-size" | default "32mb")) 1048576 }}
{{- max 16 (min (div $limit 2) (div (mul 2 (sub (div (mul $limit 9) 10) (add $cache (include "respkv.baseMemory" .)))) 3)) -}}
{{- end }}

{{/* In MB: what the process of a node may take by that formula, without its keys. */}}
{{- define "respkv.residentMax" -}}
{{- $given := .Values.config.maxmemory }}
{{- $maxmemory := include "respkv.bytes" (kindIs "invalid" $given | ternary (printf "%smb" (include "respkv.maxmemory" .)) $given) }}
{{- $cache := include "respkv.bytes" (get .Values.config "table-cache-size" | default "32mb") }}
{{- add (div (add (div (mul $maxmemory 3) 2) $cache) 1048576) (include "respkv.baseMemory" .) -}}
{{- end }}

{{/*
All pods read this file, whatever their image: old ones during a rollout, and those of a pinned or rolled back image. So
each directive that an earlier release would refuse gets "#!since RELEASE", which makes that release skip the line.
*/}}
{{- define "respkv.conf" -}}
{{- $releases := dict }}
{{- range .Files.Lines "directives.txt" }}
{{- $row := splitList "\t" . }}
{{- if gt (len $row) 5 }}{{ $_ := set $releases (first $row) (index $row 5) }}{{ end }}
{{- end }}
{{- $lines := list }}
{{- range $line := include "respkv.directives" . | splitList "\n" }}
{{- with get $releases (splitList " " $line | first) }}{{ $line = printf "#!since %s %s" . $line }}{{ end }}
{{- $lines = append $lines $line }}
{{- end }}
{{- join "\n" $lines -}}
{{- end }}

{{/* Release 0.8.0 skips even the lines of its own directives, so it gets them as arguments. A list in YAML. */}}
{{- define "respkv.skippedArguments" -}}
{{- if include "respkv.imageRelease" . | hasPrefix "0.8." }}
{{- range regexFindAll `(?m)^#!since 0\.8\.0 .*` (include "respkv.conf" .) -1 }}
- {{ trimPrefix "#!since 0.8.0 " . | print "--" | quote }}
{{- end }}
{{- end }}
{{- end }}

{{- define "respkv.directives" -}}
{{- $name := include "respkv.name" . }}
{{- $onlyTls := include "respkv.onlyTls" . }}
{{- $port := $onlyTls | empty | ternary "6379" (printf "%d@16379" (int .Values.tls.port)) -}}
bind * -::*
port {{ $onlyTls | empty | ternary 6379 0 }}
cluster-port 16379
cluster-nodes{{ range until 3 }} {{ $name }}-{{ . }}.{{ include "respkv.domain" $ }}:{{ $port }}{{ end }}
dir /data/respkv
{{- if kindIs "invalid" (index .Values.config "edit-quorum") }}
edit-quorum majority
{{- end }}
{{- if kindIs "invalid" .Values.config.maxmemory }}
maxmemory {{ include "respkv.maxmemory" . }}mb
{{- end }}
{{- $hints := div (include "respkv.bytes" .Values.storage.size) 8388608 }}
{{- if and (lt $hints 1024) (kindIs "invalid" (index .Values.config "max-hints-size")) }}
{{- /* With the default, hints for a node that is away could fill a small volume. */}}
max-hints-size {{ $hints }}mb
{{- end }}
{{- range include "respkv.clientPorts" . | fromYamlArray }}
{{- if ne .service "clients" }}
{{ .name }}-port {{ int .port }}{{ if .tls }} tls{{ end }}
{{- end }}
{{- end }}
{{- with .Values.tls }}
{{- if .enabled }}
tls-port {{ int .port }}
tls-cert-file /etc/respkv-tls/tls.crt
tls-key-file /etc/respkv-tls/tls.key
tls-ca-cert-file /etc/respkv-tls/ca.crt
tls-auth-clients {{ get (dict "required" "yes" "optional" "optional" "none" "no") .clientCertificates }}
tls-cluster {{ include "respkv.argument" .betweenNodes }}
tls-auto-reload-interval 60
{{- end }}
{{- end }}
{{- with .Values.archive }}
{{- if .url }}
archive-url {{ .url }}
archive-retention {{ int64 .retentionSeconds }}
{{- end }}
{{- end }}
{{- range $directive, $value := .Values.config }}
{{- range kindIs "slice" $value | ternary $value (list $value) }}
{{- if not (kindIs "invalid" .) }}
{{ $directive }} {{ include "respkv.arguments" (list $directive .) }}
{{- end }}
{{- end }}
{{- end }}
include /etc/respkv/secret.conf
{{- end }}

{{- define "respkv.quoted" -}}
"{{ . | replace `\` `\\` | replace `"` `\"` }}"
{{- end }}

{{- define "respkv.secretConf" -}}
cluster-secret {{ include "respkv.quoted" .Values.secret.clusterSecret }}
{{- with .Values.secret.previousClusterSecret }}
cluster-secret-previous {{ include "respkv.quoted" . }}
{{- end }}
requirepass {{ include "respkv.quoted" .Values.secret.password }}
{{ end }}

{{/* Given the root and the path of a file: its volume as `name`, and its `subPath` there. Empty if it has no such place. */}}
{{- define "respkv.placeOf" -}}
{{- $path := last . }}
{{- $place := dict }}
{{- $longest := 0 }}
{{- range prepend (first .).Values.extraVolumeMounts (dict "name" "conf" "mountPath" "/etc/respkv") }}
{{- $folder := print (trimSuffix "/" .mountPath) "/" }}
{{- if and (hasPrefix $folder (print $path "/")) (gt (len $folder) $longest) }}
{{- $longest = len $folder }}
{{- $place = or .subPath .subPathExpr (not (hasPrefix $folder $path)) | empty | ternary (dict "name" .name "subPath" (trimPrefix $folder $path)) dict }}
{{- end }}
{{- end }}
{{- toYaml $place -}}
{{- end }}

{{/*
The files of config.include, any of which may have the requirepass that an existing Secret lacks. Each has its `path`,
and if possible a `mount` that keeps the content with which the node has started.
*/}}
{{- define "respkv.includes" -}}
{{- $given := .Values.secret.password | empty | ternary .Values.config.include nil }}
{{- range $number, $line := kindIs "slice" $given | ternary $given (list $given) | compact }}
{{- $path := trimAll `"' ` $line }}
{{- $place := include "respkv.placeOf" (list $ $path) | fromYaml }}
- path: {{ quote $path }}
  isInSecret: {{ eq (get $place "name") "conf" }}
  {{- if and $place (not (regexMatch `[*?[]` $path)) }}
  mount: {{ merge $place (dict "mountPath" (printf "/etc/respkv-at-start/include-%d.conf" $number) "readOnly" true) | toJson }}
  {{- end }}
{{- end }}
{{- end }}
