# k0s. A file in the hosts' /etc/k0s/containerd.d must set `config_path` to /etc/containerd/certs.d.
containerd:
  configDir: /etc/k0s
  root: /var/lib/k0s/containerd
volumes:
  kubeletDir: /var/lib/k0s/kubelet
