# docs/guides/kubernetes.md is the manual of this chart.

image:
  # Where you pushed the image.
  repository: dfnode
  # Default: the chart's appVersion.
  tag: ""
  # As in sha256:…; it overrides the tag.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The Secret that holds the cluster key, and its entry. Without it, `helm install` makes a key once.
existingSecret: ""
existingSecretKey: cluster.key

# Keys of dfnode.toml (docs/guides/configuration.md), such as `cache-size: 50G`.
config: {}
# Certificate authorities of private registries, in PEM.
caCertificates: ""
# The host's folder for the cache and the node's identity.
dataDir: /var/lib/dfnode

containerd:
  # Whether to make the node containerd's mirror.
  enabled: true
  # The host's folder with containerd's configuration. It is only read.
  configDir: /etc/containerd
  # The host's folder that containerd's `config_path` names.
  hostsDir: /etc/containerd/certs.d
  # Whether to read the host's /etc/docker/certs.d, for registries' certificates. Turn it off where /etc is read-only.
  dockerCerts: true
  # The resources of the container `mirror`.
  resources:
    requests:
      cpu: 1m
      memory: 16Mi

# Ports of the host.
ports:
  peers: 65000
  proxy: 65001
  status: 65002
# Where the status page and metrics listen: 127.0.0.1, 0.0.0.0 or "::". Anyone who can reach them can read them.
# Default: 127.0.0.1, or 0.0.0.0 with a ServiceMonitor.
statusAddress: ""

serviceMonitor:
  enabled: false
  interval: 30s
  scrapeTimeout: 10s
  labels: {}
  relabelings: []
  metricRelabelings: []

# There is no memory limit, because it would also limit the page cache from which the node uploads.
resources:
  requests:
    cpu: 50m
    memory: 128Mi

priorityClassName: system-node-critical
nodeSelector:
  kubernetes.io/os: linux
tolerations:
  - operator: Exists
affinity: {}

updateStrategy:
  type: RollingUpdate
  rollingUpdate:
    maxUnavailable: 10%
minReadySeconds: 5
revisionHistoryLimit: 10
# Pulls under way get all but ten seconds of it to finish.
terminationGracePeriodSeconds: 60

# The timing of the probes; null removes one.
startupProbe:
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 150
readinessProbe:
  periodSeconds: 5
  timeoutSeconds: 5
livenessProbe:
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 3

# The user is root because root owns the host's folders.
podSecurityContext:
  runAsUser: 0
  runAsGroup: 0
  seccompProfile:
    type: RuntimeDefault
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]

# The pods never call the Kubernetes API, and get no token.
serviceAccount:
  create: true
  name: ""
  annotations: {}

dnsConfig:
  options:
    - name: ndots
      value: "2"
hostAliases: []

nameOverride: ""
fullnameOverride: ""
commonLabels: {}
podLabels: {}
podAnnotations: {}

# Additions to the container `dfnode`.
extraArgs: []
extraEnv: []
extraEnvFrom: []
extraVolumeMounts: []
extraVolumes: []
