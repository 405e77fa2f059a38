use super::{score::Candidate, *};
use crate::vm::sample;

const GB: u64 = 1_000_000_000;
/// Host 1 is behind a link of 1 GB/s, and host 2 behind one of 0.1 GB/s.
const FAST: NodeId = NodeId(1);
const SLOW: NodeId = NodeId(2);
const PROTECTED: &str = "protected";

fn destinations(free_gb: [u64; 2]) -> Destinations {
    let link = |rate| Link { rate: BytesPerSec(rate), hoped_rate: None, backlog: 0, works: true };
    let host = |(id, free): (u64, u64)| Host {
        node: NodeId(id),
        site: SiteId(id),
        link: LinkId(id),
        free: free * GB,
        interface: BytesPerSec(0),
        backlog: 0,
    };
    Destinations {
        links: Map::from_iter([(LinkId(1), link(GB)), (LinkId(2), link(GB / 10))]),
        hosts: (1..).zip(free_gb).map(host).collect(),
        group_sites: Map::new(),
    }
}

fn vms(sizes_gb: &[u64]) -> Vec<Vm> {
    (0..)
        .zip(sizes_gb)
        .map(|(id, size)| Vm { id: VmId([id; 16]), memory: size * GB, ..sample() })
        .collect()
}

fn place(
    all: Destinations,
    vms: &[Vm],
    current: Current,
    fit: impl Fn(NodeId) -> Fit,
) -> Vec<Option<NodeId>> {
    // The VMs that are named so have a replica at the slow host.
    let replica = |vm: &Vm| (vm.name == PROTECTED).then_some(SLOW);
    let job = |vm| Job { vm, current, is_overdue: false, home: None, replica: replica(vm) };
    let jobs = vms.iter().map(job).collect();
    let placement = Placement::new(all, jobs, |_, to| fit(to), (MARGIN.value, WORTH_SAVING.value));
    vms.iter().map(|vm| placement.of(vm.id).map(|(to, _)| to)).collect()
}

fn fresh(all: Destinations, vms: &[Vm]) -> Vec<Option<NodeId>> {
    place(all, vms, Current::Nothing, |_| Fit::Passed)
}

#[test]
fn the_slow_link_is_used_once_the_queue_of_the_fast_one_is_longer() {
    let placed = fresh(destinations([999, 999]), &vms(&[1; 12]));
    assert_eq!(placed[..9], [Some(FAST); 9]);
    assert_eq!(placed.iter().filter(|to| **to == Some(SLOW)).count(), 1);
}

#[test]
fn constraints_come_before_time() {
    let one = vms(&[2]);
    assert_eq!(fresh(destinations([1, 9]), &one), [Some(SLOW)]);
    assert_eq!(fresh(destinations([1, 1]), &one), [None]);
    let refuses = |to| if to == FAST { Fit::Refused } else { Fit::Passed };
    assert_eq!(place(destinations([9, 9]), &one, Current::Nothing, refuses), [Some(SLOW)]);
    let mut stalled = destinations([9, 9]);
    stalled.links.get_mut(&LinkId(1)).unwrap().works = false;
    assert_eq!(fresh(stalled, &one), [Some(SLOW)]);
}

#[test]
fn a_reservation_is_kept_unless_the_margin_is_saved() {
    for (backlog_gb, expected) in [(3, FAST), (5, SLOW)] {
        let mut all = destinations([9, 9]);
        all.links.get_mut(&LinkId(1)).unwrap().backlog = backlog_gb * GB;
        assert_eq!(
            place(all, &vms(&[1]), Current::Reservation(SLOW), |_| Fit::Passed),
            [Some(expected)]
        );
    }
}

#[test]
fn a_small_vm_leaves_the_memory_behind_the_fast_link_to_a_large_one() {
    assert_eq!(fresh(destinations([21, 999]), &vms(&[2, 20])), [Some(SLOW), Some(FAST)]);
}

#[test]
fn a_vm_goes_to_its_replica_unless_that_host_is_full_or_blocked() {
    let mut one = vms(&[2]);
    one[0].name = PROTECTED.into();
    let with = |fit: Fit| {
        let fit = |to| if to == SLOW { fit } else { Fit::Passed };
        place(destinations([9, 9]), &one, Current::Reservation(FAST), fit)[0]
    };
    assert_eq!([Fit::Passed, Fit::Unchecked].map(with), [Some(SLOW); 2]);
    assert_eq!([Fit::Refused, Fit::Blocked].map(with), [Some(FAST); 2]);
    assert_eq!(fresh(destinations([9, 1]), &one), [Some(FAST)]);
}

#[test]
fn earlier_vms_leave_a_protected_one_the_memory_beside_its_replica() {
    let mut all = vms(&[2, 3]);
    let mut hosts = destinations([99, 4]);
    hosts.links.get_mut(&LinkId(1)).unwrap().backlog = 999 * GB;
    all.iter_mut().for_each(|vm| vm.policy.priority -= vm.id.0[0]);
    assert_eq!(fresh(hosts.clone(), &all), [Some(SLOW), Some(FAST)]);
    all[1].name = PROTECTED.into();
    assert_eq!(fresh(hosts, &all), [Some(FAST), Some(SLOW)]);
}

#[test]
fn a_group_stays_at_one_site() {
    let mut group = vms(&[1; 12]);
    group.iter_mut().for_each(|vm| vm.policy.group = Some("shop".into()));
    assert_eq!(fresh(destinations([999, 999]), &group), [Some(FAST); 12]);
}

#[test]
fn a_running_migration_restarts_only_to_halve_its_time_or_to_save_a_deadline() {
    let s = Duration::from_secs;
    let restart =
        Restart { stay: s(100), alone: s(20), switch: s(20), time_left: None, failures: 0 };
    let delay = |restart: Restart| restart.delay(MARGIN.value);
    assert_eq!(delay(restart), Some(s(10)));
    assert_eq!(delay(Restart { failures: 2, ..restart }), Some(s(40)));
    assert_eq!(delay(Restart { switch: s(60), ..restart }), None);
    assert_eq!(delay(Restart { switch: s(60), time_left: Some(s(83)), ..restart }), Some(s(8)));
    assert_eq!(delay(Restart { time_left: Some(s(15)), ..restart }), None);
}

#[test]
fn a_ranking_agrees_with_the_scheduler_where_links_are_equal() {
    let vms = vms(&[1, 2, 2, 2, 3, 4, 4, 5]);
    for free_gb in [[99, 99], [40, 999], [5, 99], [99, 1]] {
        let mut all = destinations(free_gb);
        all.hosts[1].link = all.hosts[0].link;
        let mut hosts = Vec::from_iter(all.hosts.iter().map(|it| Candidate::new(it.node, it.free)));
        for (vm, chosen) in vms.iter().zip(fresh(all, &vms)) {
            let best = score::rank(vm.id, vm.memory, &hosts).into_iter().find(|it| it.fits);
            assert_eq!(best.map(|it| it.node), chosen, "{free_gb:?}");
            hosts.iter_mut().find(|it| Some(it.node) == chosen).unwrap().booked_bytes += vm.memory;
        }
    }
}

#[test]
fn a_ranking_begins_with_the_newest_replica_and_says_where_memory_is_short() {
    let hosts =
        [(1, 1, None), (2, 99, None), (3, 9, Some(60)), (4, 2, Some(5))].map(|(id, gb, age)| {
            Candidate {
                replica_age: age.map(Duration::from_secs),
                ..Candidate::new(NodeId(id), gb * GB)
            }
        });
    let ranking = score::rank(VmId([1; 16]), 2 * GB, &hosts);
    let ranking = Vec::from_iter(ranking.iter().map(|it| (it.node.0, it.fits)));
    assert_eq!(ranking, [(4, false), (3, true), (2, true), (1, false)]);
}
