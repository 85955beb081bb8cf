# The stages of check.sh. Each continues where the one before it ended.
# shellcheck shell=bash

boot() {
    local machine
    create_links
    configure_ssh
    each create_machine
    for machine in "${MACHINES[@]}"; do
        start_machine "$machine"
    done
    each check_boot
    each record_boot_complaints
}

set_up() {
    check_bad_hosts
    form_cluster
    deploy_stack
    check_traffic "earlier release" "$FIRST_LINK"
}

upgrade_under_load() {
    personalise_host
    # Only the new version has to keep the log clean.
    each clear_kernel_log
    start_load
    upgrade_with_interruption
    stop_load
    check_upgraded_host
}

vary_network() {
    each set_offloads on
    check_all_paths "offloads on, both cards" "$FIRST_LINK" "$SECOND_LINK"
    # By now every path has loaded its modules and created its maps.
    each record_memory
    each set_offloads off
    check_all_paths "offloads off" "$FIRST_LINK"
    each set_offloads on
    each reconfigure 1450 untagged
    check_all_paths "MTU 1450" "$FIRST_LINK"
    each reconfigure 1450 tagged
    check_all_paths "VLAN" "$SECOND_LINK"
    check_large_transfer "$SECOND_LINK"
    each check_memory
    each check_kernel_log
    check_support_bundle
}

# Each machine switches in another way: by a reboot, by a restart, and by joining again.
switch_to_kernel_wireguard() {
    use_kernel_wireguard b
    reboot_machine b
    wait_for has_engine b wireguard
    on b 'nmcli --terse device | grep -q ^shoal0:.*:unmanaged' || fail "NetworkManager manages the tunnel"
    wait_for has_engine a tun
    wait_for has_engine c tun
    check_traffic "after a reboot, the kernel's WireGuard against Shoal's" "$SECOND_LINK"

    remove_node c
    use_kernel_wireguard c
    on c 'systemctl restart shoal'
    manage node add "${OVER_SSH[@]}" --advertise-addr vlan7 ssh://root@c
    use_kernel_wireguard a
    restart_network_process a
    wait_for has_engine a wireguard
    wait_for has_engine c wireguard
    check_traffic "only the kernel's WireGuard" "$SECOND_LINK"
    each check_kernel_log
}
