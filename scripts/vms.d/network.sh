# Connect the machines with a bridge in a separate network namespace. Sourced by scripts/vms.
#
# This leaves the computer's addresses, firewall rules and routes untouched, and the machines cannot
# reach any other network. Commands use `nsenter` to enter the namespace.
# shellcheck shell=bash

subnet=198.18.1
bridge=bridge

# Each $FAULTLINE_VMS directory gets its own network.
netns=faultline-vms
[ "$vms" = "$default_vms" ] || netns+=-$(echo "$vms" | cksum | cut -d' ' -f1)
enter=(nsenter "--net=/run/netns/$netns")

address_of() { echo "$subnet.${1#v}"; }

network_up() {
    if ! mountpoint -q "/run/netns/$netns"; then
        say "Creating a bridge in the network namespace $netns"
        network_down # A restarted container keeps the namespace's file.
        ip netns add "$netns"
    fi
    # Every step is idempotent, so it is safe to rerun after an interruption.
    inside link set lo up
    has_link "$bridge" || inside link add "$bridge" type bridge forward_delay 0
    inside address replace "$subnet.254/24" dev "$bridge"
    inside link set "$bridge" up
    local name
    for name in "${names[@]}"; do
        has_link "$name" || inside tuntap add dev "$name" mode tap
        inside link set "$name" master "$bridge" up
    done
}

network_down() {
    [ ! -e "/run/netns/$netns" ] || ip netns del "$netns"
}

inside() { "${enter[@]}" ip "$@"; }
has_link() { inside link show dev "$1" >/dev/null 2>&1; }
