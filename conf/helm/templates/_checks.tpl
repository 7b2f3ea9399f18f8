{{/* Refuses what values.schema.json cannot explain. Each error says what to do. */}}

{{- define "respkv.check" -}}
{{- $name := include "respkv.name" . }}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,50}[a-z0-9])?$" $name) }}
{{- fail (printf "the name %s must begin with a letter, and have at most 52 letters, digits and dashes: set fullnameOverride" $name) }}
{{- else if regexMatch "^(y|n|yes|no|on|off|true|false|null)$" $name }}
{{- fail (printf "YAML does not read the name %s as text: set another fullnameOverride" $name) }}
{{- end }}
{{- range $label := list "app" "app.kubernetes.io/name" "app.kubernetes.io/instance" }}
{{- if hasKey $.Values.podLabels $label }}{{ fail (printf "podLabels cannot have %s: the chart sets it" $label) }}{{ end }}
{{- end }}
{{- include "respkv.checkEnabled" . }}
{{- include "respkv.checkImage" . }}
{{- include "respkv.checkPods" . }}
{{- include "respkv.checkSecret" .Values.secret }}
{{- include "respkv.checkPorts" . }}
{{- include "respkv.checkArchive" .Values.archive }}
{{- include "respkv.checkConfig" . }}
{{- include "respkv.checkMemory" . }}
{{- include "respkv.checkStorage" . }}
{{- include "respkv.checkRequests" (list "resources" .Values.resources) }}
{{- include "respkv.checkRequests" (list "metrics.resources" .Values.metrics.resources) }}
{{- include "respkv.checkScaleDown" . }}
{{- include "respkv.checkUpgrade" . }}
{{- end }}

{{- define "respkv.checkImage" -}}
{{- if and .Values.image.tag (regexMatch ":[^/]*$" .Values.image.repository) }}
{{- fail "image.repository has a tag already: remove it there, or leave image.tag empty" }}
{{- else if and (include "respkv.hasEarlierImage" .) (or .Values.secret.previousClusterSecret (eq (toString .Values.tls.betweenNodes) "optional")) }}
{{- fail "release 0.6.0 has neither secret.previousClusterSecret nor tls.betweenNodes=optional: upgrade the image first" }}
{{- end }}
{{- end }}

{{- define "respkv.checkSecret" -}}
{{- if and .existingSecret (or .clusterSecret .password) }}
{{- fail "give either secret.existingSecret, or secret.clusterSecret and secret.password" }}
{{- else if ne (empty .clusterSecret) (empty .password) }}
{{- fail "secret.clusterSecret and secret.password must be set together" }}
{{- else if and .clusterSecret (lt (len .clusterSecret) 16) }}
{{- fail "secret.clusterSecret needs at least 16 characters: `openssl rand -hex 32` makes a good one" }}
{{- else if and .previousClusterSecret (or (not .clusterSecret) (eq .previousClusterSecret .clusterSecret) (lt (len .previousClusterSecret) 16)) }}
{{- fail "secret.previousClusterSecret needs at least 16 characters, and another secret.clusterSecret" }}
{{- end }}
{{- end }}

{{- define "respkv.checkPorts" -}}
{{- if and .Values.tls.enabled (not .Values.tls.existingSecret) }}
{{- fail "tls.enabled needs tls.existingSecret: a Secret with tls.crt, tls.key and ca.crt" }}
{{- end }}
{{- if and .Values.services.sentinel.enabled (not .Values.services.standalone.enabled) }}
{{- fail "services.sentinel needs services.standalone.enabled, because a Sentinel names standalone ports" }}
{{- end }}
{{- $taken := dict "16379" "nodes" }}
{{- range include "respkv.clientPorts" . | fromYamlArray }}
{{- if and .tls (not $.Values.tls.enabled) }}{{ fail (printf "services.%s.tls needs tls.enabled" .name) }}{{ end }}
{{- $port := toString (int .port) }}
{{- if hasKey $taken $port }}{{ fail (printf "the ports %s and %s are both %s" (get $taken $port) .name $port) }}{{ end }}
{{- $_ := set $taken $port .name }}
{{- end }}
{{- end }}

{{- define "respkv.checkArchive" -}}
{{- if and (or .existingSecret .region .endpoint) (not (hasPrefix "s3://" .url)) }}
{{- fail "archive.existingSecret, region and endpoint need an archive.url of the form s3://BUCKET/PREFIX" }}
{{- else if ne (hasPrefix "/" .url) (not (empty .existingClaim)) }}
{{- fail "an archive in a folder needs both archive.existingClaim, and the path at which to mount it as archive.url" }}
{{- else if regexMatch "^/(data|tmp|etc|usr|bin|lib|lib64|dev|proc|sys)(/|$)" .url }}
{{- fail "archive.url cannot be in /data, /tmp or a folder of the system: use /archive" }}
{{- end }}
{{- end }}

{{- define "respkv.checkEnabled" -}}
{{- if eq (toString .Values.enabled) "false" }}
{{- fail "enabled: false only works in a parent chart, whose dependency needs a condition that names it" }}
{{- end }}
{{- end }}

{{- define "respkv.checkPods" -}}
{{- if and .Values.serviceAccount.annotations (not .Values.serviceAccount.create) }}
{{- fail "serviceAccount.annotations need serviceAccount.create" }}
{{- else if ne (empty .Values.metrics.user) (empty .Values.metrics.existingSecret) }}
{{- fail "metrics.user and metrics.existingSecret must be set together" }}
{{- end }}
{{- $context := .Values.podSecurityContext | default dict }}
{{- if and (eq (toString $context.runAsUser) "0") (ne (toString $context.runAsNonRoot) "false") }}
{{- fail "podSecurityContext.runAsUser 0 needs runAsNonRoot: false" }}
{{- end }}
{{- range concat .Values.extraEnv (.Values.metrics.extraEnv | default list) }}
{{- if has .name (list "POD_NAME" "POD_MACHINE" "RESPKV_PORT") }}{{ fail (printf "extraEnv cannot have %s: the chart sets it" .name) }}{{ end }}
{{- end }}
{{- $volumes := list "data" "tmp" "conf" "conf-at-start" }}
{{- if .Values.tls.enabled }}{{ $volumes = append $volumes "tls" }}{{ end }}
{{- if .Values.archive.existingClaim }}{{ $volumes = append $volumes "archive" }}{{ end }}
{{- range .Values.extraVolumes }}
{{- if has .name $volumes }}{{ fail (printf "extraVolumes: the name %s is taken" .name) }}{{ end }}
{{- $volumes = append $volumes .name }}
{{- end }}
{{- range .Values.extraVolumeMounts }}
{{- if not (has .name $volumes) }}
{{- fail (printf "extraVolumeMounts: there is no volume %s in extraVolumes" .name) }}
{{- else if has (trimSuffix "/" .mountPath) (list "/data" "/tmp" "/etc/respkv") }}
{{- fail (printf "extraVolumeMounts: the chart mounts %s itself" .mountPath) }}
{{- end }}
{{- end }}
{{- end }}

{{- define "respkv.checkStorage" -}}
{{- $reserve := kindIs "invalid" (index .Values.config "min-free-disk") | ternary "256mb" (index .Values.config "min-free-disk") }}
{{- $needed := add (div (include "respkv.bytes" $reserve) 1048576) 128 }}
{{- if lt (div (include "respkv.bytes" .Values.storage.size) 1048576) $needed }}
{{- fail (printf "raise storage.size to %dMi or more, or lower config.min-free-disk (%v), which a node keeps free" $needed $reserve) }}
{{- end }}
{{- end }}

{{- define "respkv.checkMemory" -}}
{{- $limit := ((.Values.resources).limits).memory }}
{{- if kindIs "invalid" .Values.config.maxmemory }}
{{- if lt (include "respkv.memory" . | int64) 134217728 }}
{{- fail "set resources.limits.memory to 128Mi or more, or set config.maxmemory" }}
{{- end }}
{{- else if $limit }}
{{- if lt (include "respkv.bytes" $limit | int64) 134217728 }}{{ fail "set resources.limits.memory to 128Mi or more" }}{{ end }}
{{- $wanted := include "respkv.bytes" .Values.config.maxmemory | int64 }}
{{- if or (eq $wanted 0) (ge $wanted (include "respkv.bytes" $limit | int64)) }}
{{- fail (printf "config.maxmemory must be well below resources.limits.memory (%v), and not 0, or the kernel kills the nodes" $limit) }}
{{- end }}
{{- end }}
{{- if and $limit (ge (include "respkv.bytes" (get .Values.config "table-cache-size" | default 0) | int64) (include "respkv.bytes" $limit | int64)) }}
{{- fail (printf "config.table-cache-size must be well below resources.limits.memory (%v)" $limit) }}
{{- end }}
{{- with and .Values.metrics.enabled ((.Values.metrics.resources).limits).memory }}
{{- if lt (include "respkv.bytes" . | int64) 67108864 }}{{ fail "set metrics.resources.limits.memory to 64Mi or more" }}{{ end }}
{{- end }}
{{- end }}

{{/* Helm merges the defaults into the user's values, so a request can exceed a limit that the user has never seen. */}}
{{- define "respkv.checkRequests" -}}
{{- $path := first . }}
{{- $resources := last . | default dict }}
{{- range $name, $measure := dict "cpu" "respkv.millicores" "memory" "respkv.bytes" }}
{{- $request := get ($resources.requests | default dict) $name }}
{{- $limit := get ($resources.limits | default dict) $name }}
{{- if and $request $limit }}
{{- if gt (include $measure $request | int64) (include $measure $limit | int64) }}
{{- fail (printf "raise %s.limits.%s (%v), or lower %s.requests.%s (%v): a request cannot exceed its limit" $path $name $limit $path $name $request) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- define "respkv.millicores" -}}
{{- $text := toString . }}
{{- mulf (trimSuffix "m" $text) (hasSuffix "m" $text | ternary 1 1000) | int64 -}}
{{- end }}

{{/* Pods that are removed together can have all replicas of a key. `helm template` sees no StatefulSet. */}}
{{- define "respkv.checkScaleDown" -}}
{{- $name := include "respkv.name" . }}
{{- if and .Values.scaleDownFrom (le (int .Values.scaleDownFrom) (int .Values.nodes)) }}
{{- fail "set scaleDownFrom back to 0: it would allow a later upgrade to remove nodes that have not left" }}
{{- end }}
{{- $now := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" 0 | int }}
{{- if and (gt $now (int .Values.nodes)) (ne $now (int .Values.scaleDownFrom)) }}
{{- $nodes := list }}
{{- range untilStep (int .Values.nodes) $now 1 }}
{{- $nodes = append $nodes (printf "%s-%d.%s:%s" $name . (include "respkv.domain" $) (include "respkv.port" $)) }}
{{- end }}
{{- fail (printf "the cluster has %d pods, but nodes is %d. To remove pods, run `respkv leave %s`, wait until `respkv status` says that they have left, and add --set scaleDownFrom=%d" $now (int .Values.nodes) (join " " $nodes) $now) }}
{{- end }}
{{- end }}
