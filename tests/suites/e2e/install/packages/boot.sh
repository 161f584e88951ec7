#!/bin/bash
# Boots systemd in a lab host's private root, as in a container, and ends when systemd does.
# It runs in new mount and cgroup namespaces. systemd's pid is written to /init.pid.
set -eu
# Only a private root has this file.
test -e /usr/local/share/ca-certificates/lab-internet.crt

# The machine's own services, mounts and kernel settings stay out of it.
rm -rf /etc/systemd/system/* /lib/systemd/system/*.wants /lib/systemd/system-generators /etc/fstab
# Packages may start services, and need not index man pages.
rm -f /usr/sbin/policy-rc.d /var/lib/man-db/auto-update

mkdir /cgroups /devices
mount -t cgroup2 none /cgroups
group=$(mktemp -d /cgroups/dfnode-e2e-XXXXXX)
trap 'find "$group" -depth -type d -delete' EXIT

mount -t tmpfs -o mode=755 none /devices
cp -a /dev/{null,zero,full,random,urandom,tty,ptmx} /devices/
ln -s /proc/self/fd /devices/fd
mount --move /devices /dev

# shellcheck disable=SC2016 # The inner shell expands it.
init='
read -r pid _ </proc/self/stat
umount -l /cgroups /sys
mount -t proc none /proc
mount --bind -o ro /proc/sys /proc/sys
mount -t sysfs -o ro none /sys
mount -t cgroup2 none /sys/fs/cgroup
mount --make-rshared /
echo $pid >/init.pid
container=lab exec /lib/systemd/systemd --unit=multi-user.target'
(
    echo 0 >"$group/cgroup.procs"
    exec unshare --cgroup --mount --pid --kill-child sh -ec "$init"
)
