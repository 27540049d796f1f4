#!/bin/bash
# Boots Debian's systemd in new namespaces, on a temporary overlay of the host's file system with the npm packages in
# LAYER. Must be called inside a network namespace. Exits when the simulated machine shuts down.
# Usage: boot.sh NAME DIRECTORY LAYER HOSTS
set -euo pipefail
name=$1 directory=$2 layer=$3 hosts=$4

if [ "${5:-}" != inside ]; then
  # Each machine gets its own cgroup in the unified (v2) hierarchy, which is available even alongside v1. systemd uses
  # it to separate its services.
  groups=$directory/$name.groups
  mkdir "$groups"
  mount -t cgroup2 none "$groups"
  mkdir -p "$groups/$name"
  echo $$ > "$groups/$name/cgroup.procs"
  umount "$groups"
  rmdir "$groups"
  exec unshare --fork --kill-child --pid --cgroup --uts "$0" "$name" "$directory" "$layer" "$hosts" inside
fi

mount --make-rprivate /
memory=$directory/$name.memory
mkdir "$memory"
mount -t tmpfs tmpfs "$memory"
mkdir "$memory/changes" "$memory/work" "$memory/root"
mount -t overlay overlay -o "lowerdir=/,upperdir=$memory/changes,workdir=$memory/work" "$memory/root"
cd "$memory/root"
# Remove the host's Understudy and etcd state, so that the machine starts clean.
rm -rf var/lib/understudy etc/understudy var/lib/etcd etc/systemd/system/understudy-*
# Of the services that Debian enables by default, keep only those that the guide tells the reader to stop.
find etc/systemd/system/multi-user.target.wants -type l ! -name 'etcd*' ! -name 'postgresql*' -delete
# If the host has udev, it would derive the same MAC address for every machine from the host's machine ID.
for unit in systemd-udevd systemd-udev-trigger; do ln -sf /dev/null "etc/systemd/system/$unit.service"; done
mkdir -p opt/installed
# The result of `npm install -g`, shared by all machines.
mount --bind "$layer" opt/installed
ln -sf /opt/installed/bin/understudy usr/local/bin/understudy
echo "$name" > etc/hostname
hostname "$name"
# Map the host name to 127.0.1.1, as Debian's installer does. Machines that are named through DNS have this entry too.
printf '127.0.0.1 localhost\n127.0.1.1 %s\n' "$name" > etc/hosts
cat "$hosts" >> etc/hosts
mount -t proc proc proc
mount -t tmpfs tmpfs run
mount -t tmpfs tmpfs tmp
mount -t sysfs sysfs sys
mount -t cgroup2 none sys/fs/cgroup
mount --rbind /dev dev
pivot_root . mnt
cd /
umount -l /mnt
exec env -i container=lxc PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin /lib/systemd/systemd --system --unit=multi-user.target --show-status=0
