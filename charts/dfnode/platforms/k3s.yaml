# k3s. Add selinux.yaml if the hosts enforce SELinux.
containerd:
  configDir: /var/lib/rancher/k3s/agent/etc/containerd
  hostsDir: /var/lib/rancher/k3s/agent/etc/containerd/certs.d
  root: /var/lib/rancher/k3s/agent/containerd
