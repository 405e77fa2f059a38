# Turns the hosts of ./test into ones with SELinux and modular libvirt daemons.
# shellcheck shell=bash disable=SC2154,SC2034

"$here/install-selinux" "$root"
root+=-selinux
libvirt=virtqemud label=system_u:system_r:svirt_t kernel_options='security=selinux enforcing=1 modules_load=kvm_amd'
set_up='getenforce | grep Enforcing && test ! -e /run/libvirt/libvirt-sock'

# The package goes into the image, since an emulated processor needs many minutes to compile the policy.
prepare_selinux() {
    cp "$here/stock-host.cil" "$root/root/"
    chroot "$root" sh -ec 'semodule -n -i /root/stock-host.cil; dpkg -i /root/lifeboat.deb
        setfiles -F -m /etc/selinux/default/contexts/files/file_contexts /'
}

check_denials() {
    on "$1" 'dmesg; journalctl -q --no-pager _TRANSPORT=audit' >"$work/$1.audit"
    grep -q 'avc: ' "$work/$1.audit" || fail "$1 logs no SELinux events, so denials would be missed"
    ! grep -E 'denied.*(lifeboat|tunnelmigrate|\.qcow2|\.raw)' "$work/$1.audit" || fail "SELinux denied access on $1"
}
