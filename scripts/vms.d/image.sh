# Build and cache the base disk image for all machines. Sourced by scripts/vms.
#
# debootstrap populates a directory, and `mkfs.ext4 -d` turns it into a file system. The kernel is
# stored next to the image, so we need neither a loop device nor a boot loader. Per-machine files
# (host keys and the address) go on a second disk, which is a plain tar archive. See machine.sh.
# shellcheck shell=bash

mirror=${FAULTLINE_VMS_MIRROR:-http://deb.debian.org/debian}
image=$vms/image
boot_seconds=600
image_size=4G # The file is sparse, so unused space is free.

# The machines cannot reach a package mirror, so preinstall everything that provisioning needs.
image_packages=(
    linux-image-cloud-amd64 initramfs-tools systemd systemd-sysv libpam-systemd dbus udev kmod
    openssh-server sudo python3 redis-server redis-tools iptables nftables iproute2 iputils-ping
    procps psmisc less ca-certificates bible-kjv bible-kjv-text perl-doc
)

# Changing this script or the mirror triggers a rebuild.
image_stamp() { cat "$project/scripts/vms.d/image.sh" <(echo "$mirror") | cksum | cut -d' ' -f1; }

make_image() {
    [ "$(cat "$image/made" 2>/dev/null)" = "$(image_stamp)" ] && return
    if compgen -G "$vms/v*/disk.qcow2" >/dev/null && [ -e "$image/made" ]; then
        say "The base image is out of date but still in use. To rebuild it, run \`scripts/vms down\` first."
        return
    fi
    say "Building the base image in $image (first run only, about 3 minutes and a 500 MB download)"
    rm -rf "$image"
    mkdir -p "$image/root"
    local log=$vms/image.log
    build_image >"$log" 2>&1 || {
        tail -n 15 "$log" >&2
        die "Cannot build the base image. See $log for the full log." \
            "To use a different mirror, set FAULTLINE_VMS_MIRROR to its URL."
    }
    image_stamp >"$image/made"
}

build_image() (
    # The caller's `||` switches `set -e` off here, so each step has its own `|| exit 1`.
    root=$image/root
    include=$(IFS=,; echo "${image_packages[*]}")
    "${low_priority[@]}" debootstrap --variant=minbase --include="$include" bookworm \
        "$root" "$mirror" || exit 1
    configure_image "$root" || exit 1
    "${low_priority[@]}" chroot "$root" update-initramfs -u || exit 1
    cp "$root"/boot/vmlinuz-* "$image/vmlinuz" && cp "$root"/boot/initrd.img-* "$image/initrd" ||
        exit 1
    rm -rf "${root:?}"/{var/cache/apt/archives/*.deb,var/lib/apt/lists/*,boot/*}
    truncate -s "$image_size" "$image/root.ext4" || exit 1
    "${low_priority[@]}" mkfs.ext4 -q -F -L root -d "$root" "$image/root.ext4" || exit 1
    rm -rf "$root"
)

configure_image() {
    local root=$1
    # Include only the modules needed to mount the root disk, because a large initrd is slow to load
    # under emulation.
    echo 'MODULES=list' >"$root/etc/initramfs-tools/conf.d/machines"
    printf '%s\n' virtio_pci virtio_blk ext4 >>"$root/etc/initramfs-tools/modules"
    echo '/dev/vda / ext4 defaults,noatime 0 1' >"$root/etc/fstab"

    # Under emulation on a busy computer, finding a disk can take minutes. systemd 252 reads the
    # device timeout only from this file, not from the kernel command line.
    mkdir -p "$root/etc/systemd/system.conf.d"
    printf '%s\n' '[Manager]' Default{DeviceTimeout,TimeoutStart}Sec="$boot_seconds" \
        >"$root/etc/systemd/system.conf.d/timeouts.conf"

    # Each machine gets its own host keys later, and Redis is started by provisioning.
    rm -f "$root"/etc/ssh/ssh_host_*
    local unit
    for unit in redis-server apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer \
        e2scrub_all.timer fstrim.timer getty@tty1; do
        case "$unit" in *.timer) ;; *) unit=$unit.service ;; esac
        ln -sf /dev/null "$root/etc/systemd/system/$unit"
    done
    chroot "$root" systemctl enable --quiet systemd-networkd ssh || return 1

    # Create a user with sudo access, as cloud providers do.
    chroot "$root" useradd --create-home --shell /bin/bash admin || return 1
    echo 'admin ALL=(ALL) NOPASSWD: ALL' >"$root/etc/sudoers.d/admin"
    chmod 440 "$root/etc/sudoers.d/admin"
    # Keep the user's service manager running, because it takes seconds to start under emulation.
    mkdir -p "$root/var/lib/systemd/linger"
    touch "$root/var/lib/systemd/linger/admin"

    # This service unpacks the second disk, a tar archive of per-machine files.
    cat >"$root/etc/systemd/system/own-files.service" <<'UNIT'
[Unit]
Description=Unpack per-machine files
DefaultDependencies=no
Requires=dev-disk-by\x2did-virtio\x2down.device
After=dev-disk-by\x2did-virtio\x2down.device systemd-remount-fs.service
Before=systemd-networkd.service ssh.service sysinit.target

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=tar -C / -xpf /dev/disk/by-id/virtio-own

[Install]
WantedBy=sysinit.target
UNIT
    chroot "$root" systemctl enable --quiet own-files || return 1

    # Real text to count.
    mkdir -p "$root/srv/text"
    chroot "$root" bible -f gen1:1-rev22:21 >"$root/srv/text/bible.txt" 2>/dev/null
    cp "$root"/usr/share/perl/[0-9]*.*.*/pod/*.pod "$root/srv/text/" || return 1
    [ -s "$root/srv/text/bible.txt" ]
}
