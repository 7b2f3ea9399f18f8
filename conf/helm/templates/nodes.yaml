{{- $name := include "respkv.name" . }}
{{- $hasZones := ne .Values.spread.zones "none" }}
{{- $wait := include "respkv.waitSeconds" . | int }}
{{- $includes := include "respkv.includes" . | fromYamlArray }}
{{- $archive := .Values.archive -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "respkv.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}
  replicas: {{ int .Values.nodes }}
  selector: { matchLabels: { app: {{ $name }} } }
  # The first three nodes need each other to start. With this policy a rollout may stop a pod while another one is down,
  # so the node itself waits: see sigterm-waits-for-peers below.
  podManagementPolicy: Parallel
  # After an upgrade of one pod, the others have this time to deliver what it missed.
  minReadySeconds: {{ int .Values.minReadySeconds }}
  template:
    metadata:
      labels:
        app: {{ $name }}
        {{- include "respkv.podLabels" . | nindent 8 }}
      annotations:
        {{- include "respkv.podAnnotations" (list . (dict "checksum/conf" (include "respkv.conf" . | sha256sum))) | nindent 8 }}
    spec:
      {{- include "respkv.pod" . | nindent 6 }}
      {{- with include "respkv.serviceAccountName" . }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      # The time of preStop, the wait for other nodes, shutdown-timeout, and 15 seconds to sync and to archive the log.
      {{- $timeout := get .Values.config "shutdown-timeout" | default 10 }}
      terminationGracePeriodSeconds: {{ add 5 $wait (int $timeout) 15 }}
      {{- if or .Values.nodeAffinity (ne .Values.spread.machines "none") }}
      affinity:
        {{- with .Values.nodeAffinity }}
        nodeAffinity: {{- toYaml . | nindent 10 }}
        {{- end }}
        {{- $term := printf "{ topologyKey: kubernetes.io/hostname, labelSelector: { matchLabels: { app: %s } } }" $name }}
        {{- if eq .Values.spread.machines "required" }}
        # Two nodes on one machine would fail together.
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {{ $term }}
        {{- else if eq .Values.spread.machines "preferred" }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {{ $term }}
        {{- end }}
      {{- end }}
      {{- if $hasZones }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ eq .Values.spread.zones "required" | ternary "DoNotSchedule" "ScheduleAnyway" }}
          labelSelector: { matchLabels: { app: {{ $name }} } }
      {{- end }}
      containers:
        - name: respkv
          {{- include "respkv.container" . | nindent 10 }}
          args:
            - server
            - /etc/respkv/respkv.conf
            - --cluster-announce-ip
            - $(POD_NAME).{{ include "respkv.domain" . }}
            {{- if not (include "respkv.hasEarlierImage" .) }}
            - --machine-name
            - $(POD_MACHINE)
            {{- end }}
            {{- if $wait }}
            # To stop a node that waits: kubectl exec POD -- sh -c 'kill -INT 1'
            - --sigterm-waits-for-peers
            - "yes"
            {{- end }}
            {{- if $hasZones }}
            - --availability-zone
            - $(POD_ZONE)
            {{- end }}
            {{- range include "respkv.skippedArguments" . | fromYamlArray }}
            - {{ quote . }}
            {{- end }}
          env:
            - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: POD_MACHINE, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
            {{- if $hasZones }}
            # Kubernetes 1.35 and later copy this label from the machine. Without it, the node has no zone.
            - name: POD_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            {{- end }}
            {{- include "respkv.commandEnv" . | nindent 12 }}
            {{- with $archive.region }}
            - { name: AWS_REGION, value: {{ quote . }} }
            {{- end }}
            {{- with $archive.endpoint }}
            - { name: AWS_ENDPOINT_URL, value: {{ quote . }} }
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with $archive.existingSecret }}
          envFrom: [{ secretRef: { name: {{ quote . }} } }]
          {{- end }}
          ports:
            {{- range include "respkv.clientPorts" . | fromYamlArray }}
            - { name: {{ .name }}, containerPort: {{ int .port }} }
            {{- end }}
            - { name: nodes, containerPort: 16379 }
          # There is no liveness probe: a node that reads its data, is being rebuilt or is cut off must not restart.
          readinessProbe:
            exec: { command: [respkv, ready, --conf, /etc/respkv-at-start/{{ if $includes }}probe{{ else }}secret{{ end }}.conf] }
            {{- toYaml .Values.readinessProbe | nindent 12 }}
          # A node stops within a second, but Services take longer to stop sending it new clients.
          lifecycle: { preStop: { exec: { command: [sleep, "5"] } } }
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: tmp, mountPath: /tmp }
            {{- if contains `"mountPath":"/etc/respkv/` (toJson .Values.extraVolumeMounts) }}
            {{- /* Nothing can be mounted inside a read-only volume. */}}
            - { name: conf, mountPath: /etc/respkv/respkv.conf, subPath: respkv.conf, readOnly: true }
            - { name: conf, mountPath: /etc/respkv/secret.conf, subPath: secret.conf, readOnly: true }
            {{- else }}
            - { name: conf, mountPath: /etc/respkv, readOnly: true }
            {{- end }}
            # With subPath, the probe reads the password with which the node has started. Otherwise a new one would
            # reach the probes of all pods at once, and none would be ready.
            - { name: conf-at-start, mountPath: /etc/respkv-at-start/secret.conf, subPath: secret.conf, readOnly: true }
            {{- if $includes }}
            - { name: conf, mountPath: /etc/respkv-at-start/probe.conf, subPath: probe.conf, readOnly: true }
            {{- end }}
            {{- range $includes }}
            {{- with .mount }}
            - {{ toJson . }}
            {{- end }}
            {{- end }}
            {{- if .Values.tls.enabled }}
            {{- include "respkv.tlsMount" . | nindent 12 }}
            {{- end }}
            {{- if $archive.existingClaim }}
            - { name: archive, mountPath: {{ quote $archive.url }} }
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - { name: tmp, emptyDir: {} }
        - name: conf
          projected:
            defaultMode: 0440
            sources:
              - configMap: { name: {{ $name }} }
              - secret: { name: {{ include "respkv.secretName" . | quote }} }
        - name: conf-at-start
          secret:
            secretName: {{ include "respkv.secretName" . | quote }}
            defaultMode: 0440
            items: [{ key: secret.conf, path: secret.conf }]
        {{- if .Values.tls.enabled }}
        {{- include "respkv.tlsVolume" . | nindent 8 }}
        {{- end }}
        {{- with $archive.existingClaim }}
        - { name: archive, persistentVolumeClaim: { claimName: {{ quote . }} } }
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  {{- /* Kubernetes refuses any change here, also of labels. */}}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: {{ .Values.storage.size }} } }
        {{- with include "respkv.storageClass" . }}
        storageClassName: {{ trimPrefix "-" . | quote }}
        {{- end }}
{{- if .Values.disruptionBudget.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "respkv.labels" . | nindent 4 }}
spec:
  maxUnavailable: {{ int .Values.disruptionBudget.maxUnavailable }}
  selector: { matchLabels: { app: {{ $name }} } }
{{- end }}
