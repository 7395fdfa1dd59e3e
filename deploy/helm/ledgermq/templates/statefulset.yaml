{{- include "ledgermq.checkValues" . }}
{{- include "ledgermq.checkUpgrade" . }}
{{- $secrets := dict "access" .Values.access "peer-tls" .Values.peerTls "tls" .Values.tls "archive" (.Values.archive | default dict) }}
{{- $groups := list }}
{{- range .Values.groups }}{{ $groups = append $groups .name }}{{ end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "ledgermq.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "ledgermq.labels" . | nindent 4 }}
  annotations:
    ledgermq/cluster-name: {{ include "ledgermq.clusterName" . | quote }}
    ledgermq/groups: {{ join "," $groups | quote }}
    ledgermq/replicas: {{ .Values.replicas | quote }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ include "ledgermq.fullname" . }}-headless
  # The ordinal is the node id, and node ids start at 1.
  ordinals:
    start: 1
  # No pod is ready before a majority runs, and the first start waits for all members.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  minReadySeconds: {{ .Values.minReadySeconds }}
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels:
      {{- include "ledgermq.selectorLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (include "ledgermq.selectorLabels" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      annotations:
        checksum/config: {{ include "ledgermq.config" . | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      automountServiceAccountToken: false
      # A Service's variables would share the prefix LEDGERMQ_ with the broker's own.
      enableServiceLinks: false
      # The hook, the drain of RocketMQ 4 clients, and 10 s to transfer leadership, with 5 s to spare.
      {{- $drainMs := dig "failover" "drain_ms" 35000 .Values.config }}
      terminationGracePeriodSeconds: {{ add .Values.preStopSeconds (div $drainMs 1000) 15 }}
      securityContext:
        {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
      {{- with get $.Values $key }}
      {{ $key }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      {{- $selector := dict "matchLabels" (include "ledgermq.selectorLabels" . | fromYaml) }}
      {{- $sameNode := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector }}
      {{- if or .Values.nodeAffinity (ne .Values.antiAffinity "none") }}
      affinity:
        {{- with .Values.nodeAffinity }}
        nodeAffinity: {{ toJson . }}
        {{- end }}
        {{- if eq .Values.antiAffinity "required" }}
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {{ toJson $sameNode }}
        {{- else if eq .Values.antiAffinity "preferred" }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {{ toJson $sameNode }}
        {{- end }}
      {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {{ toJson $selector }}
      containers:
        - name: broker
          {{- $tag := .Values.image.tag }}
          image: {{ printf "%s:%v" .Values.image.repository (kindIs "string" $tag | ternary $tag (int64 $tag)) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: ["--log-format", "json", "broker", "--config", "/etc/ledgermq/config/broker.toml"]
          env:
            - name: LEDGERMQ_BROKER__NODE__ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            {{- with .Values.zoneLabel }}
            # Empty if the pod lacks the label.
            - name: LEDGERMQ_BROKER__NODE__ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['{{ . }}']
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: peer, containerPort: 8082}
            - {name: metrics, containerPort: 8083}
            {{- range $name, $port := include "ledgermq.clientPorts" . | fromYaml }}
            - {name: {{ $name }}, containerPort: {{ $port }}}
            {{- end }}
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
          # /readyz also fails on a full disk, which would cut off the consumers and administrators who free it.
          readinessProbe:
            httpGet: {path: /readyz/consumers, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 3
          lifecycle:
            preStop:
              sleep:
                seconds: {{ .Values.preStopSeconds }}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          # No subPath, so that renewed certificates reach the running broker.
          volumeMounts:
            - {name: data, mountPath: /var/lib/ledgermq}
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /etc/ledgermq/config, readOnly: true}
            {{- range $name, $section := $secrets }}
            {{- if $section.existingSecret }}
            - {name: {{ $name }}, mountPath: /etc/ledgermq/{{ $name }}, readOnly: true}
            {{- end }}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        - name: tmp
          emptyDir: {}
        - name: config
          configMap:
            name: {{ include "ledgermq.fullname" . }}
        {{- range $name, $section := $secrets }}
        {{- with $section.existingSecret }}
        - name: {{ $name }}
          secret:
            secretName: {{ quote . }}
            defaultMode: 288 # 0440
        {{- end }}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}
