# The machines and their network. Each has card1 on the first link, which carries the cluster's traffic and the default
# route, and card2 on the second link, which carries SSH. The check is the router of both links, and a client behind it.
# shellcheck shell=bash disable=SC2034

MACHINES=(a b c)
declare -A NUMBER=([a]=1 [b]=2 [c]=3)
# The eBPF fast path needs Linux 6.6 at both ends, so it runs between b and c.
declare -A KERNEL=([a]=old [b]=new [c]=unpatched)
declare -A FIRST_CARD=([a]=virtio-net-pci [b]=e1000e [c]=virtio-net-pci)
declare -A SECOND_CARD=([a]=e1000e [b]=virtio-net-pci [c]=virtio-net-pci)
declare -A MANAGER=([a]=systemd-networkd [b]=NetworkManager [c]=systemd-networkd)
DESTINATIONS=(ssh://root@a ssh://admin@b ssh://root@c)

FIRST_LINK=192.0.2
SECOND_LINK=198.51.100
ROUTER=254
CLIENT=203.0.113.9

# mac_of MACHINE CARD
mac_of() {
    echo "52:54:00:00:0$2:0${NUMBER[$1]}"
}

# network_files MACHINE MTU tagged|untagged ROOT
#
# Writes the files of the machine's network manager. With `tagged`, the first link is a VLAN. The router is not in it,
# since not every kernel has VLANs, so the default route then uses the second link.
network_files() {
    local mtu=$2
    local root=$4
    local first=$FIRST_LINK.${NUMBER[$1]}/24
    local second=$SECOND_LINK.${NUMBER[$1]}/24
    local describe=describe_for_networkd
    if [ "${MANAGER[$1]}" = NetworkManager ]; then describe=describe_for_network_manager; fi
    if [ "$3" = tagged ]; then
        $describe "$root" card1 "$mtu" '' ''
        $describe "$root" vlan7 "$mtu" "$first" ''
        $describe "$root" card2 1500 "$second" "$SECOND_LINK.$ROUTER"
    else
        $describe "$root" card1 "$mtu" "$first" "$FIRST_LINK.$ROUTER"
        $describe "$root" card2 1500 "$second" ''
    fi
}

# describe_for_networkd ROOT INTERFACE MTU ADDRESS GATEWAY
describe_for_networkd() {
    local directory=$1/etc/systemd/network
    mkdir -p "$directory"
    cat >"$directory/50-$2.network" <<END
[Match]
Name=$2
[Link]
MTUBytes=$3
[Network]
IPv6AcceptRA=no
${4:+Address=$4}
${5:+Gateway=$5}
END
    if [ "$2" = vlan7 ]; then
        printf '[NetDev]\nName=vlan7\nKind=vlan\n[VLAN]\nId=7\n' >"$directory/50-vlan7.netdev"
        echo VLAN=vlan7 >>"$directory/50-card1.network"
    fi
}

# The arguments are the same.
describe_for_network_manager() {
    local file=$1/etc/NetworkManager/system-connections/$2.nmconnection
    local type=ethernet
    local method=disabled
    if [ "$2" = vlan7 ]; then type=$'vlan\n[vlan]\nid=7\nparent=card1'; fi
    if [ -n "$4" ]; then method=manual; fi
    install -D -m 600 /dev/stdin "$file" <<END
[connection]
id=$2
interface-name=$2
type=$type
[ethernet]
mtu=$3
[ipv4]
method=$method
${4:+address1=$4}
${5:+gateway=$5}
[ipv6]
method=link-local
END
}
