# NOT SECURED by default: any client that reaches the Service has full access until you set access.mode.
# docs/operate/kubernetes.md explains these values and the procedures that change them.

image:
  # No image is published: build one with deploy/pack.sh and push it to your registry.
  repository: ledgermq
  tag: local
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The name of the StatefulSet and the Service. Default: the release name, plus "-ledgermq" unless it contains that.
fullnameOverride: ""
# Stored in the volumes, so it cannot change. Default: FULLNAME.NAMESPACE.
clusterName: ""
clusterDomain: cluster.local

# The number of brokers. Pod N is node N. To grow, raise it and then run `add-node`. To shrink, run `remove-node` first.
replicas: 3
# Confirms that these nodes were removed with `remove-node`. Without it, the chart rejects a lower `replicas`.
removedNodes: []
# Every pod hosts every broker group. The first has id 1. Append a later one with `standby: true`.
# `leaderZones: [a, b]` names the zones in which its leader should be, the most preferred first.
groups:
  - name: group-1
# The pod label with the broker's zone, which Kubernetes 1.35 and later copy from the node. Set it to "" for an image of
# release 13f8ec9 or earlier, which has no zones.
zoneLabel: topology.kubernetes.io/zone
# Before Kubernetes 1.35: the zones in which pods 1, 2 and so on have their volumes. This does not place the pods.
zones: []

# Further broker configuration, by section (docs/reference/configuration.md). For example:
#   topics: {auto_create: true, retention_s: 86400}
config: {}

access:
  # disabled, permissive or enforcing.
  mode: disabled
  # A Secret with the keys `access-key` and, until that user exists, `first-administrator` (NAME:SECRET).
  existingSecret: ""
peerTls:
  mode: disabled
  # A Secret with the key `cluster-secret`.
  existingSecret: ""
tls:
  mode: permissive
  # A Secret of type kubernetes.io/tls. Without it, each pod generates a self-signed certificate.
  existingSecret: ""
archive:
  # For a bucket in config.archive.url: a Secret with the key `credentials`, in the format of ~/.aws/credentials.
  existingSecret: ""

service:
  # ClusterIP or LoadBalancer.
  type: ClusterIP
  # A fixed address, which is then also the address in the routes of RocketMQ 4 clients.
  clusterIP: ""
  annotations: {}
  # For a LoadBalancer. Local preserves the client addresses that `--source-ip` rules match.
  externalTrafficPolicy: Local
  loadBalancerSourceRanges: []
  # A LoadBalancer needs access.mode=enforcing unless this is true.
  allowAnonymous: false

rocketmq4:
  enabled: true
  # The IPv4 address or host name at which these clients reach the Service. Default: service.clusterIP, or else the
  # Service's DNS name. Required for a LoadBalancer.
  host: ""

kafka:
  # Kafka clients, on port 9092.
  enabled: true
  # For clients outside Kubernetes: the host at which they reach the Service. Without it, clients connect to the DNS
  # names of the pods after their first request.
  host: ""

mqtt:
  # MQTT clients over TCP, TLS and WebSocket, on port 1883. Their limits are set in config.mqtt.
  enabled: true

web:
  # The console and the HTTP API, on port 8080.
  enabled: true

persistence:
  # Each broker group needs several segments of 1 GiB. `helm upgrade` cannot change these two values.
  size: 20Gi
  storageClass: ""

# There is no CPU limit, because throttling delays Raft's heartbeats. The page cache counts against a memory limit.
resources:
  requests:
    cpu: 500m
    memory: 1Gi

# Whether two brokers may share a Kubernetes node: required (never), preferred or none.
antiAffinity: required
nodeAffinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}
extraEnv: []
# For the files that `config` names, such as client_certificates.ca. A mount with a subPath is never updated.
extraVolumes: []
extraVolumeMounts: []
# On OpenShift, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

# A stopping pod keeps serving for this long, until every Service has stopped sending it new connections.
preStopSeconds: 5
# A rollout pauses for this long after each pod. Cluster DNS may return the pod's previous address for 30 s.
minReadySeconds: 30

podDisruptionBudget:
  enabled: true
networkPolicy:
  # Only brokers of this release may connect to the peer port.
  enabled: true

# Both need the Prometheus Operator. `labels` must match the selectors of its Prometheus.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}
prometheusRule:
  # The rules cover all releases, so enable them in one release for each Prometheus.
  enabled: false
  labels: {}
