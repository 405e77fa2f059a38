//! What a daemon and its libvirt driver read from other hosts, beside the protocol's messages.

use lifeboat_hypervisor::fuzz::{incoming, with_call};
use serde_json::{Value, json};

use super::Target;

pub(super) const REQUESTS: Target = Target {
    name: "peer_requests",
    run: lifeboat::fuzz::network,
    seeds: requests,
    longest: 8192,
    share_permille: 20,
};
pub(super) const LIBVIRT: Target = Target {
    name: "libvirt_filter",
    run: |bytes| incoming(&[b"l", bytes].concat()),
    seeds: definitions,
    longest: 4096,
    share_permille: 12,
};
pub(super) const HEADERS: Target = Target {
    name: "image_headers",
    run: |bytes| incoming(&[b"h", bytes].concat()),
    seeds: headers,
    longest: 2048,
    share_permille: 10,
};
pub(super) const FILES: Target = Target {
    name: "file_transfer",
    run: incoming,
    seeds: transfers,
    longest: 1024,
    share_permille: 1,
};

fn requests() -> Vec<Vec<u8>> {
    let data =
        |text: &str| serde_json::from_str::<Value>(text).expect("it is a fixture")["data"].take();
    let log = data(include_str!("../../../../node/config/src/shared/settings-1.json"));
    let changes = data(include_str!("../../../../node/config/src/members/samples/members-1.json"))
        ["changes"]
        .take();
    let values = [
        json!({"request": {"id": 1, "within_ms": 5, "body": "report"}}),
        json!({"response": {"id": 1, "body": {"Err": "no"}, "error": {"kind": "refused", "code": "usage", "text": "no"}}}),
        json!({"request": "{}", "unix_s": 1, "by": log[0]["by"], "signature": "AA=="}),
        json!({"delete_replica": {"vm": "01010101-0101-0101-0101-010101010101"}}),
        json!({"exchange": changes}),
        json!({"exchange_log": log}),
    ];
    let ups = [
        ("ups.status", "OB LB"),
        ("battery.runtime", "90"),
        ("battery.runtime.low", "9"),
        ("battery.charge", "50"),
        ("battery.charge.low", "5"),
    ];
    let ups = ups.map(|(name, value)| format!("VAR ups {name} \"{value}\"\n")).concat();
    let texts = [
        &ups,
        "site.\"a.b\".power.ups",
        "link.a.c,b.ceiling",
        "mapping.b.bridges.eth0.7",
        "lb1-aaaaaaaa",
        "\x02b1text",
    ];
    values.iter().map(|it| it.to_string().into()).chain(texts.map(Vec::from)).collect()
}

fn definitions() -> Vec<Vec<u8>> {
    with_call(
        "<domain type='kvm'><name>web</name><uuid>01010101-0101-0101-0101-010101010101</uuid>\
         <os><loader readonly='yes'>/usr/share/c</loader><nvram>/srv/pool/v</nvram></os><devices><emulator>/e</emulator>\
         <disk type='volume'><driver type='qcow2'/><source pool='default' volume='web'/><backingStore type='file'>\
         <format type='raw'/><source file='/srv/pool/base'/></backingStore></disk><interface type='bridge'><source bridge='br0'/></interface>\
         <channel type='unix'><source mode='bind' path='/run/libvirt/qemu/channel/7-web/a'/></channel></devices>\
         <seclabel type='dynamic'><label/></seclabel></domain>",
    )
}

fn headers() -> Vec<Vec<u8>> {
    let mut qcow2 = vec![0; 1024];
    for (offset, word) in [
        (0, 0x5146_49fb_u32),
        (4, 3),
        (12, 200),
        (16, 4),
        (20, 9),
        (36, 1),
        (44, 512),
        (100, 104),
        (104, 0xe279_2aca),
        (108, 3),
    ] {
        qcow2[offset..offset + 4].copy_from_slice(&word.to_be_bytes());
    }
    vec![qcow2, [&b"LibvirtQemudSave"[..], &[0; 76], b"<domain/>\0"].concat()]
}

fn transfers() -> Vec<Vec<u8>> {
    let frame = |message: Value| {
        let body = json!({ "Ok": message }).to_string();
        [&(body.len() as u32).to_be_bytes(), body.as_bytes()].concat()
    };
    vec![
        [
            vec![b'c'],
            frame(json!({"Zero": 0})),
            frame(json!({"Data": 0})),
            vec![7; 100],
            frame(json!({"End": "00"})),
        ]
        .concat(),
        [vec![b'i'], frame(json!({"Cut": [0, 0]})), frame(json!({"Zeros": [0, 0, 4096]}))].concat(),
        [vec![b'i'], frame(json!({"Pages": [0, 512, 512]})), vec![7; 512]].concat(),
        [
            vec![b'r'],
            frame(json!({"Zeros": [4096, 4096]})),
            frame(json!({"CompareAhead": [[0, 16]]})),
            vec![0; 32],
            frame(json!("Patch")),
            vec![1; 17],
        ]
        .concat(),
    ]
}
