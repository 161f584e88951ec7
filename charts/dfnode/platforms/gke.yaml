# GKE Standard. Name the mirror in the node pool's `registryHosts`: docs/reference/platforms.md.
containerd:
  enabled: false
priorityQuota: true
