# Talos, whose /etc is read-only.
containerd:
  configDir: /etc/cri
  hostsDir: /etc/cri/conf.d/hosts
  dockerCerts: false
