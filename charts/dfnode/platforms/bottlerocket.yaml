# Bottlerocket. Name the mirror in the hosts' settings: docs/reference/platforms.md.
containerd:
  enabled: false
