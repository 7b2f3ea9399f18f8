{{/* Refuses what values.schema.json cannot explain. Each error says what to do. */}}

{{- define "respkv.check" -}}
{{- $name := include "respkv.name" . }}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,50}[a-z0-9])?$" $name) }}
{{- fail (printf "the name %s must begin with a letter, and have at most 52 letters, digits and dashes: set fullnameOverride" $name) }}
{{- end }}
{{- range $label := list "app" "app.kubernetes.io/name" "app.kubernetes.io/instance" }}
{{- if hasKey $.Values.podLabels $label }}{{ fail (printf "podLabels cannot have %s: the chart sets it" $label) }}{{ end }}
{{- end }}
{{- include "respkv.checkSecret" .Values.secret }}
{{- include "respkv.checkPorts" . }}
{{- include "respkv.checkArchive" .Values.archive }}
{{- include "respkv.checkConfig" . }}
{{- include "respkv.checkMemory" . }}
{{- include "respkv.checkRequests" (list "resources" .Values.resources) }}
{{- include "respkv.checkRequests" (list "metrics.resources" .Values.metrics.resources) }}
{{- include "respkv.checkScaleDown" . }}
{{- end }}

{{- define "respkv.checkSecret" -}}
{{- if and .existingSecret (or .clusterSecret .password) }}
{{- fail "give either secret.existingSecret, or secret.clusterSecret and secret.password" }}
{{- else if ne (empty .clusterSecret) (empty .password) }}
{{- fail "secret.clusterSecret and secret.password must be set together" }}
{{- else if and .clusterSecret (lt (len .clusterSecret) 16) }}
{{- fail "secret.clusterSecret needs at least 16 characters: `openssl rand -hex 32` makes a good one" }}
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
{{- else if regexMatch "^/(data|tmp|etc)(/|$)" .url }}
{{- fail "archive.url cannot be in /data, /tmp or /etc: use /archive" }}
{{- end }}
{{- end }}

{{- define "respkv.checkConfig" -}}
{{- $owners := dict
  "^(requirepass|cluster-secret)$" "secret, because a ConfigMap is not secret"
  "^(port|tls-(port|cert-file|key-file|ca-cert-file|auth-clients|cluster|replication))$" "tls"
  "^(standalone|sentinel|shard)-port$" "services"
  "^archive-" "archive"
  "^cluster-(nodes|port|announce-(ip|((bus|standalone|sentinel|shard)-)?port))$" "nodes and clusterDomain"
}}
{{- $known := .Files.Lines "directives.txt" }}
{{- range $directive, $_ := .Values.config }}
{{- range $pattern, $owner := $owners }}
{{- if regexMatch $pattern $directive }}
{{- fail (printf "config.%s is set by the chart: use the values under %s" $directive $owner) }}
{{- end }}
{{- end }}
{{- if has $directive (list "bind" "dir" "daemonize") }}
{{- fail (printf "config.%s cannot be changed in a pod" $directive) }}
{{- else if not (has $directive $known) }}
{{- fail (printf "config.%s is no directive of respkv %s: docs/configuration.md lists them" $directive $.Chart.AppVersion) }}
{{- else if and (eq $directive "availability-zone") (ne $.Values.spread.zones "none") }}
{{- fail "give either config.availability-zone or spread.zones" }}
{{- end }}
{{- end }}
{{- end }}

{{- define "respkv.checkMemory" -}}
{{- $limit := ((.Values.resources).limits).memory }}
{{- if kindIs "invalid" .Values.config.maxmemory }}
{{- if lt (include "respkv.memory" . | int64) 134217728 }}
{{- fail "set resources.limits.memory to 128Mi or more, or set config.maxmemory" }}
{{- end }}
{{- else if $limit }}
{{- $wanted := include "respkv.bytes" .Values.config.maxmemory | int64 }}
{{- if or (eq $wanted 0) (ge $wanted (include "respkv.bytes" $limit | int64)) }}
{{- fail (printf "config.maxmemory must be well below resources.limits.memory (%v), and not 0, or the kernel kills the nodes" $limit) }}
{{- end }}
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
