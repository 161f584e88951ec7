# docs/book/kubernetes.md is the manual of this chart. The folder platforms/ has the values that some platforms need.

image:
  # Where you pushed the image. The default is never pulled; it is for an image that you imported on every host.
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

# What the cluster pins, blocks and sets. A change restarts no node. What you take out of these lists is removed from the
# cluster, and what people have made with commands or in the console stays.
cluster:
  # Each has a `name`: an image, a model, a folder or a file. It may have these flags of `dfnode pin`: hosts, labels, zone,
  # everyZone, platforms, recursive, include, exclude, endpoint, region, revision, anonymous, keepAccess and export.
  #   - {name: "registry.example/app:1", labels: {gpu: h100}}
  pins: []
  #   - {name: "registry.example/app:0.9", reason: it holds a password}
  blocks: []
  # Live settings, such as `total-limit: 100M`.
  settings: {}
  # A Secret of the type docker-registry, with the logins for pinned and blocked images.
  pullSecret: ""
  # A Secret with variables, such as HF_TOKEN, AWS_SECRET_ACCESS_KEY or DFNODE_ACCESS_KEY. Its entries are also files
  # in /etc/dfnode-env.
  envSecret: ""
  # One pod applies all this. It runs even if the lists are empty, in order to remove their last entries.
  enabled: true
  # That pod also takes those of the nodes' `tolerations` that have a key. Tolerating all would keep it on a dead host.
  # If a `nodeSelector` or an `affinity` names a pool, it also tolerates the hosts' own taints while the lists are empty.
  # The pod of `startupTaint` and the check before an uninstallation have these tolerations and resources too.
  tolerations:
    - {key: CriticalAddonsOnly, operator: Exists}
    - {key: node-role.kubernetes.io/control-plane, operator: Exists}
    - {key: nvidia.com/gpu, operator: Exists}
  resources:
    requests:
      cpu: 1m
      memory: 16Mi

# Keys of dfnode.toml (docs/book/configure.md), such as `cache-size: 50G`. `source` holds the tables [source.NAME].
config: {}
# Certificate authorities of private registries, in PEM.
caCertificates: ""
# The host's folder with further authorities, which is only read; "" for none. On Red Hat and Amazon Linux the default
# holds only links: use /etc/pki/ca-trust/extracted/pem.
hostCertificates: /etc/ssl/certs
# The host's folder for the cache and the node's identity.
dataDir: /var/lib/dfnode
# How much of that disk the cache always leaves free, as a share or a size. By default idle files give way at 20%, and
# files in use at 16%, because the kubelet evicts pods below 15%. The cluster's setting `keep-free` replaces that default.
keepFree: ""
# The host's folder that holds only the node's socket, for pods that mount it. Default: /run/ and the DaemonSet's name.
socketDir: ""

# Which images the cluster serves while their registry is down:
#   public  those that the registry gave without a login, by digest; a tag gets the digest that this host last resolved.
#   all     private images too, and a tag gets the cluster's last digest. This trusts every host with the cluster key to
#           say what a tag means, and lets every pod run any cached private image without its pull secret.
#   off     none.
# The cluster's setting `outage-pulls` replaces this default, but no other value.
outagePulls: public

# Each host takes the labels of its Kubernetes node, and this one names its zone. The pods get the right to `get` nodes
# for that. "" turns off the labels, the zone and the right.
zoneLabel: topology.kubernetes.io/zone

# A Service through which pods use their own host's node, as an HTTP proxy, a registry mirror or a hub of models.
podProxy:
  # The only servers that pods reach through it, such as registry.example or .example. Without any it is off.
  upstreams: []
  # Where it listens on the host: 0.0.0.0, or "::" for IPv6. Anyone who can reach the port can use it.
  address: 0.0.0.0
  port: 65003

containerd:
  # Whether to make the node containerd's mirror.
  enabled: true
  # The host's folder with containerd's configuration. It is only read.
  configDir: /etc/containerd
  # The host's folder that containerd's `config_path` names.
  hostsDir: /etc/containerd/certs.d
  # containerd's root folder on the host. The node reads the layers in it and offers them to the cluster; "" turns that off.
  root: /var/lib/containerd
  # Whether to read the host's /etc/docker/certs.d, for registries' certificates. Turn it off where /etc is read-only.
  dockerCerts: true
  # containerd's socket, such as /run/containerd/containerd.sock. With it the container `mirror` makes a test pull, so
  # `doctor --all` need not wait for a real one. The socket gives that container all rights on the host.
  socket: ""
  # The resources of the container `mirror`, and of the check before an upgrade.
  resources:
    requests:
      cpu: 1m
      memory: 16Mi

# Ports of the host.
ports:
  peers: 65000
  proxy: 65001
  status: 65002
# Where the console and metrics listen: 127.0.0.1, 0.0.0.0 or "::". Anyone who can reach them can read them.
# Default: 127.0.0.1, or 0.0.0.0 with a ServiceMonitor.
statusAddress: ""

serviceMonitor:
  enabled: false
  interval: 30s
  scrapeTimeout: 10s
  labels: {}
  relabelings: []
  metricRelabelings: []
# The alerts of monitoring/alerts.yaml, for the Prometheus Operator. `disabled` names alerts to leave out.
prometheusRule:
  enabled: false
  labels: {}
  disabled: []
# monitoring/dashboard.json as a ConfigMap for Grafana's sidecar. Without `labels` it has grafana_dashboard: "1".
grafanaDashboard:
  enabled: false
  labels: {}
  annotations: {}

# There is no memory limit, because it would also limit the page cache. The node uploads from there, and keeps new layers
# there until containerd has them. With a limit, a layer of over a quarter of the free part is written to the disk twice.
resources:
  requests:
    # On a saturated host dfnode gets no more than this. Raise it if `dfnode status` shows a shortage of processor time.
    cpu: 250m
    memory: 128Mi

# Adds a Deployment that removes this taint from each new host once its dfnode is ready, so that the first pulls are
# shared. Your autoscaler or node pool must give new hosts the taint. That pod has the right to change Kubernetes nodes.
startupTaint:
  enabled: false
  # The prefix tells the Cluster Autoscaler that the taint is temporary.
  key: startup-taint.cluster-autoscaler.kubernetes.io/dfnode
  # After this time the taint is removed even if dfnode is not ready.
  deadline: 3m

priorityClassName: system-node-critical
# Adds the ResourceQuota without which GKE refuses that class outside kube-system.
priorityQuota: false
nodeSelector:
  kubernetes.io/os: linux
tolerations:
  - operator: Exists
# The chart adds that the pods stay off virtual hosts, such as Fargate's.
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
# The kubelet pulls one image at a time, so a node that hangs delays all pulls until it is killed: within 12 s.
livenessProbe:
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 4
  terminationGracePeriodSeconds: 1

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

# Only the container `dfnode` gets a token, and only for `zoneLabel`. The account `default` gets no rights, labels or zone.
serviceAccount:
  create: true
  name: ""
  annotations: {}

dnsConfig:
  options:
    - name: ndots
      value: "2"
hostAliases: []
# The host's file of name servers, which the node asks while the cluster's DNS does not work. It is only read.
# With "", pulls bypass the node during that time.
hostResolvConf: /etc/resolv.conf

nameOverride: ""
fullnameOverride: ""
commonLabels: {}
podLabels: {}
podAnnotations: {}

# Additions to the container `dfnode`, and to the check before an upgrade. The pod of `cluster` gets all but extraArgs.
extraArgs: []
extraEnv: []
# For secret settings, such as DFNODE_UPSTREAM_PROXY or the key of a `source`: [{secretRef: {name: NAME}}].
extraEnvFrom: []
extraVolumeMounts: []
extraVolumes: []

# Models, folders and shares as read-only volumes of pods: docs/reference/volumes.md.
volumes:
  # Adds the CSI driver to each pod, as the privileged container `volumes`. The other containers get no further right.
  enabled: false
  # The only servers from which pods may mount, and those to which they redirect, such as [.huggingface.co, .hf.co].
  upstreams: []
  # The only shares that pods may mount, such as team/model or "team/*". Every pod of the cluster can read them.
  shares: []
  # What pods name as `csi.driver`.
  driverName: csi.dfnode.io
  # The kubelet's --root-dir.
  kubeletDir: /var/lib/kubelet
  resources:
    requests:
      cpu: 1m
      memory: 16Mi
