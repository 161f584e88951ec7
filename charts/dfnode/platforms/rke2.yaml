# RKE2. Add selinux.yaml if the hosts enforce SELinux.
containerd:
  configDir: /var/lib/rancher/rke2/agent/etc/containerd
  hostsDir: /var/lib/rancher/rke2/agent/etc/containerd/certs.d
  root: /var/lib/rancher/rke2/agent/containerd
