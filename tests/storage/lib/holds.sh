# Holds a daemon, or a migration, at a named point. docs/internals/lab.md lists the points.

# The directory that `start_daemon` gives to a host's daemon.
holds_of() { echo "$SHARED/$1.holds"; } # HOST

# From now on, each thread of the host's daemon stops at this point. That outlasts a restart.
hold() { # HOST POINT
    mkdir -p "$(holds_of "$1")"
    rm -f "$(holds_of "$1")/$2.held"
    touch "$(holds_of "$1")/$2"
}

await_held() { eventually test -e "$(holds_of "$1")/$2.held"; } # HOST POINT
let_one_pass() { rm "$(holds_of "$1")/$2.held"; }               # HOST POINT
release() { rm "$(holds_of "$1")/$2"; }                         # HOST POINT

# Evacuates a host with one VM, and returns when b1 has received all of the guest. b1's libvirt is held while it stores the
# definition, so neither daemon nor the source's libvirt knows that yet.
evacuate_until_handover() { # HOST VM
    arm b1-libvirtd 1 "/etc/libvirt/qemu/$2.xml"
    lifeboat_at "$1" evacuate --from "$1" --to B --yes --detach
    eventually tripped b1-libvirtd
}

# Lets b1's libvirt finish, and waits until the copy is complete.
finish_handover() { # VM
    disarm b1-libvirtd
    eventually expect_output 'paused (user)' virsh_at b1 domstate --reason "$1"
}

# b1 has the complete copy, and its daemon is stopped before the commit can reach it.
freeze_at_handover() { # HOST VM
    evacuate_until_handover "$@"
    lab kill b1 lifeboat STOP
    finish_handover "$2"
    # The daemon would sync the definition before it resumes the guest.
    on b1 sync /etc/libvirt/qemu
}

# b1 has the complete copy, and the source has lost power before its commit.
lose_at_handover() { # HOST VM
    evacuate_until_handover "$@"
    blackout "$1"
    finish_handover "$2"
    eventually misses b1 "$1"
}
