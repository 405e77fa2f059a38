# shellcheck shell=bash
# Certificates for `virsh migrate --tls`.

# One key pair serves every host, as server and as client. Reads their names as lines of a certtool template.
make_certificates() { # DIRECTORY
    # The clocks of the stock hosts lag.
    local pki=$1 valid='activation_date = "2020-01-01 00:00:00"'
    mkdir "$pki"
    certify "$pki/ca" --generate-self-signed <<<"$valid"$'\ncn = lab\nca\ncert_signing_key'
    {
        printf '%s\n' "$valid" 'cn = host' tls_www_server tls_www_client signing_key encryption_key
        cat
    } | certify "$pki/server" --generate-certificate \
        --load-ca-certificate "$pki/ca-cert.pem" --load-ca-privkey "$pki/ca-key.pem"
    cp "$pki"/{server,client}-cert.pem
    cp "$pki"/{server,client}-key.pem
}

enable_tls() {
    local host pki=$WORK/pki
    for host in "${HOSTS[@]}"; do printf 'dns_name = %s\nip_address = %s\n' "$host" "$(address "$host")"; done | make_certificates "$pki"
    chown -R libvirt-qemu "$pki"
    for host in "${HOSTS[@]}"; do
        echo "migrate_tls_x509_cert_dir = \"$pki\"" >>"$(host_path "$host" /etc/libvirt/qemu.conf)"
        lab libvirtd "$host" stop
        eventually test -e "$(host_path "$host" /spawn/libvirtd.exit)"
        lab libvirtd "$host" start
    done
}

# Reads a certtool template, and writes PREFIX-key.pem and PREFIX-cert.pem.
certify() { # PREFIX OPTION...
    cat >"$1.template"
    {
        certtool --generate-privkey --key-type rsa --bits 2048 --outfile "$1-key.pem" &&
            certtool "${@:2}" --load-privkey "$1-key.pem" --template "$1.template" --outfile "$1-cert.pem"
    } </dev/null >"$1.log" 2>&1 || fail "certtool failed: $(<"$1.log")"
}
