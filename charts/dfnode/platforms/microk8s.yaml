# MicroK8s.
containerd:
  configDir: /var/snap/microk8s/current/args
  hostsDir: /var/snap/microk8s/current/args/certs.d
  root: /var/snap/microk8s/common/var/lib/containerd
volumes:
  kubeletDir: /var/snap/microk8s/common/var/lib/kubelet
