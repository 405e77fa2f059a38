use std::fs;

use virt::sys::{VIR_MIGRATE_NON_SHARED_DISK, VIR_MIGRATE_PAUSED};

use super::{
    permit::Permit,
    rpc::{FINISH, OPEN, PREPARE, REMOTE, framed, string, words},
    *,
};
use crate::files::image;

const PERMIT: &str = include_str!("permit-1.json");
const VM: VmId = VmId([1; 16]);

fn inspector() -> Inspector {
    serde_json::from_value(
        serde_json::from_str::<serde_json::Value>(PERMIT).unwrap()["inspector"].take(),
    )
    .unwrap()
}

fn domain(content: &str) -> String {
    format!(
        "<domain type='kvm' xmlns:q='urn:q'><name>web</name><uuid>{VM}</uuid>{content}</domain>"
    )
}

fn devices(content: &str) -> String {
    domain(&format!("<devices>{content}</devices>"))
}

fn disk(path: impl AsRef<Path>, format: &str) -> String {
    devices(&format!(
        "<disk type='file'><driver type='{format}'/><source file='{}'/></disk>",
        path.as_ref().display()
    ))
}

#[track_caller]
fn assert_refused(result: Result<(), Failure>, expected: &str) {
    let why = result.expect_err(expected).to_string();
    assert!(why.contains(expected), "{expected}: {why}");
}

#[test]
fn an_ordinary_vm_passes() {
    let text = domain(
        "<title>a/b</title><metadata><q:os id='http://debian.org/debian/13'/></metadata><resource><partition>/machine</partition></resource>
        <os><loader readonly='yes' type='pflash'>/usr/share/OVMF/c.fd</loader><cmdline>root=/dev/vda</cmdline>
        <nvram template='/usr/share/OVMF/v.fd'>/var/lib/libvirt/qemu/nvram/web.fd</nvram><boot dev='hd'/></os>
        <devices><emulator>/usr/bin/qemu-system-x86_64</emulator>
        <disk type='volume'><driver type='qcow2'/><source pool='default' volume='web'/>
        <backingStore type='file'><format type='raw'/><source file='/srv/pool/base'/></backingStore></disk>
        <disk type='file' device='cdrom'><source file='/srv/extra/a.iso'/></disk>
        <interface type='bridge'><source bridge='br0'/><target dev='vnet0'/></interface>
        <console type='pty' tty='/dev/pts/1'><source path='/dev/pts/1'/><log file='/var/log/libvirt/qemu/web-serial0.log'/></console>
        <channel type='unix'><source mode='bind' path='/run/libvirt/qemu/channel/7-web/agent'/></channel>
        <graphics type='vnc' passwd='a/b'/><rng><backend model='random'>/dev/urandom</backend></rng>
        <tpm><backend type='emulator'/></tpm><vsock/></devices>
        <seclabel type='dynamic' model='dac'><label>+64055:+64055</label></seclabel>",
    );
    inspector().admit(&text).unwrap();
}

#[test]
fn the_drivers_for_windows_may_be_read_but_not_written() {
    let image = "/usr/share/virtio-win/virtio-win.iso";
    let drive =
        format!("<disk type='file' device='cdrom'><source file='{image}'/><readonly/></disk>");
    inspector().admit(&devices(&drive)).unwrap();
    assert_refused(inspector().admit(&disk(image, "raw")), "define a storage pool");
}

#[test]
fn what_reaches_the_host_is_refused_by_name_and_only_where_enforced() {
    let mut lenient = inspector();
    lenient.rules.enforce = false;
    for (text, expected) in [
        (domain("<q:commandline/>"), "qemu:commandline"),
        (domain("<invented/>"), "invented"),
        (domain("<seclabel type='none' model='apparmor'/>"), "seclabel:none"),
        (domain("<seclabel type='static' model='dac'><label>+0:+0</label></seclabel>"), "seclabel:static"),
        (domain("<seclabel type='dynamic'><baselabel>x</baselabel></seclabel>"), "baselabel"),
        (domain("<os><kernel>/srv/pool<!-- -->-other/k</kernel></os>"), "/srv/pool-other/k"),
        (domain("<os><loader type='pflash'>/usr/share/x</loader></os>"), "/usr/share/x"),
        (domain("<sysinfo><entry file='/etc/hosts'/></sysinfo>"), "/etc/hosts"),
        (domain("<features><new where='/etc'/></features>"), "/etc"),
        (disk("/etc/hosts", "raw"), "/etc/hosts"),
        (disk("hosts", "raw"), "not absolute"),
        (disk("/srv/pool/web", "vmdk"), "format:vmdk"),
        (disk("/srv/pool/mail", "raw"), "belongs to VM mail"),
        (disk("/srv/pool/base", "raw"), "belongs to VM mail"),
        (disk("/srv/extra/.db.lifeboat-replica-0", "raw"), "lifeboat's own"),
        (devices("<disk device='cdrom'><source file='/srv/pool/mail'/></disk>"), "belongs to VM mail"),
        (devices("<disk type='volume'><source pool='default' volume='/etc/hosts'/></disk>"), "/etc/hosts"),
        (devices("<disk type='network'/>"), "disk:network"),
        (devices("<disk q:type='network'/>"), "namespaced-attribute"),
        (devices("<disk><source file='/srv/pool/web'><slices/></source></disk>"), "slices"),
        (devices("<emulator>/bin/true</emulator>"), "emulator /bin/true"),
        (devices("<hostdev/>"), "hostdev"),
        (devices("<filesystem><source dir='/srv/pool'/></filesystem>"), "filesystem"),
        (devices("<interface type='bridge'><source bridge='admin' network='br0'/></interface>"), "network admin"),
        (devices("<interface type='bridge'><script path='x'/></interface>"), "script"),
        (devices("<interface/>"), "interface:user"),
        (devices("<serial type='tcp'/>"), "chardev:tcp"),
        (devices("<serial type='tcp'><source mode='connect' host='127.0.0.1' service='4555'/></serial>"), "chardev:tcp"),
        (devices("<serial type='tcp'><source mode='bind' host='0.0.0.0' service='4555'/></serial>"), "chardev:tcp"),
        (devices("<serial type='file'><source path='/srv/pool/web'/></serial>"), "/srv/pool/web"),
        (devices("<channel type='unix'><source path='/run/libvirt/qemu/channel/7-web/a'/></channel>"), "7-web"),
        (devices("<channel type='unix'><source mode='bind' path='/run/libvirt/qemu/channel/7-mail/a'/></channel>"), "7-mail"),
        (devices("<rng><backend model='random'>/dev/sda</backend></rng>"), "/dev/sda"),
        (devices("<tpm><backend type='passthrough'/></tpm>"), "tpm:passthrough"),
        ("<domainsnapshot><inactiveDomain><devices><shmem/></devices></inactiveDomain></domainsnapshot>".into(), "shmem"),
    ] {
        assert_refused(inspector().admit(&text), expected);
        lenient.admit(&text).unwrap();
    }
    for other in [
        domain("").replace("web", "mail"),
        domain("").replace("0101<", "0102<"),
        domain("<name>mail</name>"),
    ] {
        assert_refused(lenient.admit(&other), "not that of web");
    }
    assert_refused(
        lenient.admit(&format!("<?xml version='1.0' encoding='UTF-7'?>{}", domain(""))),
        "declaration",
    );
}

#[test]
fn headers_and_links_are_followed() {
    let (pool, mut inspector) = (tempfile::tempdir().unwrap(), inspector());
    inspector.directories.push(pool.path().into());
    let [top, middle, base, link] =
        ["top", "middle", "base", "link"].map(|name| pool.path().join(name));
    fs::write(&base, [0; 512]).unwrap();
    std::os::unix::fs::symlink("/etc/hosts", &link).unwrap();
    image::create_overlay(&top, 512, "middle".as_ref(), "qcow2", false).unwrap();
    let on = |backing: &str, format| {
        image::create_overlay(&middle, 512, backing.as_ref(), format, false).unwrap();
        inspector.admit(&disk(&top, "qcow2"))
    };
    on("base", "raw").unwrap();
    assert_refused(inspector.admit(&disk(&top, "raw")), "has another format");
    assert_refused(on("base", "qcow2"), "has another format");
    assert_refused(on("/etc/hosts", "raw"), "/etc/hosts");
    assert_refused(on("link", "raw"), "allow-list");
    assert_refused(on("json:{}", "raw"), "backing:url");
    assert_refused(on("top", "qcow2"), "too many");
}

#[test]
fn the_filter_passes_only_the_accepted_migration() {
    let run = tempfile::tempdir().unwrap();
    assert_refused(Permit::read(run.path(), VM).map(drop), "no live migration");
    crate::files::store::write_private(
        &crate::libvirt::api::sockets::permit(run.path(), VM),
        PERMIT.as_bytes(),
    )
    .unwrap();
    let permit = Permit::read(run.path(), VM).unwrap();
    let call = |procedure, body: &[u8]| {
        filter::check(&permit, &framed(&[&words(&[REMOTE, 1, procedure, 0, 1, 0]), body]))
    };
    let migrate = |procedure, texts: &[(&str, &str)], cookie: &str, flags| {
        let mut body = words(&[texts.len() as u32]);
        texts.iter().for_each(|(key, value)| {
            body.extend([string(key), words(&[7]), string(value)].concat())
        });
        call(
            procedure,
            &[
                body,
                string(&format!("<qemu-migration>{cookie}</qemu-migration>\0")),
                words(&[flags, 0]),
            ]
            .concat(),
        )
    };
    let prepare = |uri, xml: &str, flags| {
        migrate(PREPARE, &[("migrate_uri", uri), ("destination_xml", xml)], "", flags)
    };
    let finish =
        |name, xml: &str| migrate(FINISH, &[("destination_name", name)], xml, VIR_MIGRATE_PAUSED);
    let (uri, good, bad) = ("unix:///run/q", domain(""), disk("/etc/hosts", "raw"));
    call(OPEN, &[words(&[1]), string("qemu:///system")].concat()).unwrap();
    prepare(uri, &good, VIR_MIGRATE_PAUSED).unwrap();
    finish("web", &good).unwrap();

    assert_refused(call(OPEN, &[words(&[1]), string("lxc:///system")].concat()), "URI");
    assert_refused(call(11, &string(&good)), "call 11");
    assert_refused(call(PREPARE, &words(&[u32::MAX])), "malformed");
    assert_refused(prepare("unix:///run/other", &good, VIR_MIGRATE_PAUSED), "migrate_uri");
    assert_refused(
        prepare(uri, &good, VIR_MIGRATE_PAUSED | VIR_MIGRATE_NON_SHARED_DISK),
        "must not copy disks",
    );
    assert_refused(prepare(uri, &good, 0), "paused");
    assert_refused(prepare(uri, &bad, VIR_MIGRATE_PAUSED), "/etc/hosts");
    assert_refused(
        prepare(uri, &disk("/srv/pool/retained", "raw"), VIR_MIGRATE_PAUSED),
        "recovery point",
    );
    assert_refused(finish("mail", &good), "destination_name");
    assert_refused(finish("web", &bad), "/etc/hosts");
}

#[test]
fn a_stored_permit_opens_whole() {
    lifeboat_store::testing::check_kind::<Permit>();
}
