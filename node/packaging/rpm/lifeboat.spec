# Packages the files that ../build has staged. Uses no distribution's macros, so it builds on Debian too.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none
%global _binary_payload w6.gzdio

Name: lifeboat
Version: %{lifeboat_version}
Release: %{lifeboat_release}
Summary: Evacuate libvirt virtual machines without a controller
License: Apache-2.0
Requires: qemu-img
Recommends: libvirt-daemon-kvm, dnsmasq, iproute, jq
Suggests: fence-agents-all

%description
Lifeboat runs on every libvirt/KVM host. When a site has to be evacuated, the
hosts share the WAN links and migrate their virtual machines to other sites.

%install
mkdir -p "%{buildroot}"
cp -a "%{_sourcedir}/usr" "%{_sourcedir}/etc" "%{buildroot}/"

%pre -f %{lifeboat_packaging}/check-upgrade

%post
if [ -d /run/systemd/system ]; then
    systemd-sysusers lifeboat.conf || :
    systemctl daemon-reload || :
    # The carrier and the lease guard keep running, and the new daemon adopts them.
    systemctl try-restart lifeboat.service lifeboat-arbiter.service lifeboat-web.service || :
fi

%preun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
    systemctl disable --now lifeboat-test.timer || :
    systemctl disable --now lifeboat-web.service || :
    systemctl disable --now lifeboat-arbiter.service || :
    systemctl disable --now lifeboat.service || :
    if [ -e /etc/lifeboat/lifeboat.toml ]; then /usr/bin/lifeboat carrier --stop >/dev/null || :; fi
fi
# This also ends the lease guard. A problem with one VM must not leave the package half removed.
if [ "$1" = 0 ] && [ -e /etc/lifeboat/lifeboat.toml ]; then
    /usr/bin/lifeboat cleanup || case $? in
    3)
        echo "lifeboat: the package stays, or a VM could run twice; enable and start lifeboat.service again" >&2
        exit 1
        ;;
    *) echo "lifeboat: to finish, install the package again, correct the above, and run: lifeboat cleanup" >&2 ;;
    esac
fi

%postun
if [ -d /run/systemd/system ]; then systemctl daemon-reload || :; fi

%files
%defattr(-,root,root,-)
/etc/libvirt/hooks/qemu.d/lifeboat
/usr/bin/lifeboat
/usr/lib/firewalld/services/lifeboat.xml
/usr/lib/systemd/system/libvirt-guests.service.d
/usr/lib/systemd/system/lifeboat*
/usr/lib/sysusers.d/lifeboat.conf
/usr/libexec/lifeboat
/usr/share/bash-completion/completions/lifeboat
/usr/share/fish/vendor_completions.d/lifeboat.fish
/usr/share/zsh/site-functions/_lifeboat
/usr/share/man/man1/lifeboat*.1.gz
%doc /usr/share/doc/lifeboat
%license /usr/share/licenses/lifeboat
