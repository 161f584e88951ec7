#!/bin/bash
# host.sh CLUSTER HOST NUMBER ADDRESS GROUP...: makes a lab host with a private root a host of Kubernetes.
#
# CLUSTER and HOST are the folders of the cluster and of this host, and the GROUPs are empty control groups. The pid of
# the host's first process is written to HOST/init.pid. Its end ends all other processes and releases all mounts.
# The file HOST/disk is its disk. A further start with the same disk is a reboot.
set -eu
# Only a private root has this file.
test -e /usr/local/share/ca-certificates/lab-internet.crt
cluster=$1 host=$2 number=$3 address=$4

if [ $$ -ne 1 ]; then
    for group in "${@:5}"; do echo $$ >"$group/cgroup.procs"; done
    exec unshare --cgroup --mount --pid --kill-child bash "$0" "$@"
fi
read -r pid _ </proc/self/stat
echo "$pid" >"$host/init.pid"

# The host sees only its own control groups, and can change no setting of the kernel outside its network.
mount_kernel() {
    local controllers setting
    umount -l /sys
    mount -t proc none /proc
    mount -t sysfs -o ro none /sys
    if grep -q '^[1-9]' /proc/self/cgroup; then
        mount -t tmpfs none /sys/fs/cgroup
        while IFS=: read -r _ controllers _; do
            [ -n "$controllers" ] || continue
            mkdir "/sys/fs/cgroup/${controllers#name=}"
            mount -t cgroup -o "${controllers/#name=/none,name=}" none "/sys/fs/cgroup/${controllers#name=}"
        done </proc/self/cgroup
    else
        mount -t cgroup2 none /sys/fs/cgroup
        # A group with processes cannot pass its controllers on.
        mkdir /sys/fs/cgroup/init
        for setting in $(</sys/fs/cgroup/cgroup.procs); do echo "$setting" >/sys/fs/cgroup/init/cgroup.procs; done
        sed 's/[^ ]\+/+&/g' /sys/fs/cgroup/cgroup.controllers >/sys/fs/cgroup/cgroup.subtree_control
    fi
    mount --bind /proc/sys /proc/sys
    mount --bind /proc/sys/net /proc/sys/net
    mount -o remount,bind,ro /proc/sys
    # The kubelet insists on these values, so it gets plain files that show them.
    for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
        kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
        echo "${setting#*=}" >/run/setting
        mount --bind /run/setting "/proc/sys/${setting%=*}"
        rm /run/setting
    done
}

mount_disk() {
    mount -o loop "$host/disk" /var/lib
    mkdir -p /var/lib/log
    mount --bind /var/lib/log /var/log
}

configure() {
    rm -rf /etc/containerd /etc/docker /etc/cni /etc/machine-id
    mkdir -p /etc/containerd/certs.d /etc/cni/net.d
    printf '%032x\n' "$number" >/etc/machine-id
    echo "nameserver $HUB" >/etc/resolv.conf
    # Service addresses need a route. The hub forwards nothing.
    ip route add default via "$HUB"
    echo 1 >/proc/sys/net/ipv4/ip_forward
    cat >/etc/cni/net.d/pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [
  {"type": "bridge", "isDefaultGateway": true, "ipam": {"type": "host-local", "subnet": "10.244.$number.0/24"}}]}
END
    cat >/etc/containerd/config.toml <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "registry.test/pause:latest"
restrict_oom_score_adj = true
cni.bin_dir = "$TOOLS/lib/cni"
registry.config_path = "/etc/containerd/certs.d"
END
    # The thresholds for disk pressure are the defaults.
    cat >/etc/kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [$HUB]
clusterDomain: cluster.local
cgroupDriver: cgroupfs
failCgroupV1: false
failSwapOn: false
protectKernelDefaults: true
oomScoreAdj: 0
maxOpenFiles: $(ulimit -Hn)
volumePluginDir: /var/lib/kubelet/volume-plugins
END
}

mount_kernel
mount_disk
mount --make-rshared /
if [ -e /var/lib/kubelet ]; then
    # A reboot empties /run.
    rm -rf /run/containerd /run/dfnode
else
    configure
fi

containerd >"$host/containerd.log" 2>&1 &
until [ -S /run/containerd/containerd.sock ] && [ -e "$cluster/ready" ]; do sleep 0.2; done
kubelet --config /etc/kubelet.yaml --kubeconfig "$cluster/kubeconfig" --node-ip "$address" >"$host/kubelet.log" 2>&1 &
kube-proxy --kubeconfig "$cluster/kubeconfig" --cluster-cidr 10.244.0.0/16 --oom-score-adj 0 --conntrack-max-per-core 0 \
    --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0 >"$host/kube-proxy.log" 2>&1 &
# While it waits, bash reaps the orphans.
wait
