{{/*
Refuses an upgrade that the running cluster cannot take. `helm template` and `helm rollback` see no cluster, so what
keeps the quorum in every rollout is in the nodes: sigterm-waits-for-peers.
*/}}

{{- define "respkv.checkUpgrade" -}}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "respkv.name" .) }}
{{- if and $set (not (.Values.quorumGuard).force) }}
{{- if lt (dig "status" "readyReplicas" 0 $set | int) (int $set.spec.replicas) }}
{{- include "respkv.checkUnguardedPods" (list . (int $set.spec.replicas)) }}
{{- end }}
{{- include "respkv.checkSharedSecret" . }}
{{- include "respkv.checkSharedTls" . }}
{{- end }}
{{- end }}

{{/* The controller replaces pods from the highest number down, and does not look at those with a lower one. */}}
{{- define "respkv.checkUnguardedPods" -}}
{{- $root := first . }}
{{- $down := "" }}
{{- range until (last .) }}
{{- $name := printf "%s-%d" (include "respkv.name" $root) . }}
{{- $pod := lookup "v1" "Pod" $root.Release.Namespace $name }}
{{- $isReady := false }}
{{- range dig "status" "conditions" list $pod }}
{{- $isReady = or $isReady (and (eq .type "Ready") (eq .status "True")) }}
{{- end }}
{{- if not $isReady }}
{{- $down = $name }}
{{- else if and $down (not (contains "--sigterm-waits-for-peers" (toJson $pod.spec.containers))) }}
{{- fail (printf "%s is not ready, and %s would stop without waiting for it. Upgrade when it is ready, or add --set quorumGuard.force=true" $down $name) }}
{{- end }}
{{- end }}
{{- end }}

{{- define "respkv.checkSharedSecret" -}}
{{- if .Values.secret.clusterSecret }}
{{- $secret := lookup "v1" "Secret" .Release.Namespace (include "respkv.secretName" .) }}
{{- $running := dig "data" "secret.conf" "" $secret | b64dec }}
{{- $isShared := not (contains `cluster-secret "` $running) }}
{{- range compact (list .Values.secret.clusterSecret .Values.secret.previousClusterSecret) }}
{{- $isShared = or $isShared (contains (include "respkv.quoted" .) $running) }}
{{- end }}
{{- if not $isShared }}
{{- fail "a node with the new secret.clusterSecret could not reach the others: put the present one into secret.previousClusterSecret" }}
{{- end }}
{{- end }}
{{- end }}

{{- define "respkv.checkSharedTls" -}}
{{- with lookup "v1" "ConfigMap" .Release.Namespace (include "respkv.name" .) | dig "data" "respkv.conf" "" }}
{{- $running := regexFind "(?m)^tls-cluster [a-z]+" . | trimPrefix "tls-cluster " | default "no" }}
{{- $wanted := $.Values.tls.enabled | ternary (include "respkv.argument" $.Values.tls.betweenNodes) "no" }}
{{- if and (ne $running $wanted) (not (has "optional" (list $running $wanted))) }}
{{- fail "nodes with and without TLS could not reach each other: upgrade with tls.enabled and tls.betweenNodes=optional first" }}
{{- end }}
{{- end }}
{{- end }}
