//! Receives libvirt's events, which the safe crate over its C interface does not offer.

use std::{
    ffi::{c_char, c_int, c_void},
    mem, ptr,
    sync::{Arc, Condvar, Mutex, OnceLock, PoisonError},
    thread,
    time::Duration,
};

use virt::{connect::Connect, error::Error, sys};

use super::raw::checked;
use crate::{VmId, libvirt::support::lock};

/// So that an event loop which fails again and again does not take a whole processor.
const STUMBLE_PAUSE: Duration = Duration::from_millis(100);

/// What libvirt tells of a domain without being asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DomainEvent {
    /// A change of its life: libvirt's event and detail numbers.
    Lifecycle { vm: VmId, event: u32, detail: u32 },
    /// A new pass over memory has begun.
    Pass(VmId),
    /// A job was completed.
    JobCompleted(VmId),
    /// Its metadata or its devices have changed.
    Edited(VmId),
    /// A block job has become ready, or has ended.
    BlockJob,
}

/// Receives events on libvirt's event thread: it must not block.
pub(crate) type EventSink = Arc<dyn Fn(DomainEvent) + Send + Sync>;

/// Counts the events of all connections, which share libvirt's one event loop.
static EVENTS: (Mutex<u64>, Condvar) = (Mutex::new(0), Condvar::new());

/// Lets a thread wait for libvirt to report anything. Make it before the first look at what is awaited.
pub(crate) struct NextEvent(u64);

impl NextEvent {
    pub(crate) fn new() -> Self {
        Self(*lock(&EVENTS.0))
    }

    /// Returns at once if there has been an event since the last call.
    pub(crate) fn wait(&mut self, longest: Duration) {
        let waited = EVENTS.1.wait_timeout_while(lock(&EVENTS.0), longest, |it| *it == self.0);
        self.0 = *waited.unwrap_or_else(PoisonError::into_inner).0;
    }
}

/// Also ends the wait of whoever watches a connection.
pub(super) fn count_event() {
    *lock(&EVENTS.0) += 1;
    EVENTS.1.notify_all();
}

/// Starts libvirt's event loop on a thread of its own, once for the process.
///
/// Must come before the first connection: connections made earlier would never deliver events.
pub(crate) fn start_event_loop() -> Result<(), Error> {
    static STARTED: OnceLock<Result<(), Error>> = OnceLock::new();
    STARTED
        .get_or_init(|| {
            virt::error::clear_error_callback();
            virt::event::event_register_default_impl()?;
            thread::Builder::new()
                .name("libvirt-events".into())
                .spawn(|| {
                    loop {
                        if let Err(error) = virt::event::event_run_default_impl() {
                            tracing::warn!(%error, "libvirt's event loop returned an error");
                            thread::sleep(STUMBLE_PAUSE);
                        }
                    }
                })
                .expect("a thread for libvirt's events can be started");
            Ok(())
        })
        .clone()
}

/// Keeps event callbacks registered with one connection until dropped.
pub(crate) struct EventRegistration {
    connection: Connect,
    callbacks: Vec<c_int>,
}

impl EventRegistration {
    /// Delivers the events of all domains of `connection` to `sink`.
    pub(crate) fn new(connection: &Connect, sink: &EventSink) -> Result<Self, Error> {
        let mut registration = Self { connection: connection.clone(), callbacks: Vec::new() };
        // SAFETY: libvirt calls each of these back with exactly the arguments that it documents
        // for the event id it is registered under below; the generic type is only how C passes
        // them through one function.
        let callbacks = unsafe {
            let device = mem::transmute::<DeviceCallback, GenericCallback>(on_device);
            [
                (
                    sys::VIR_DOMAIN_EVENT_ID_LIFECYCLE,
                    mem::transmute::<LifecycleCallback, GenericCallback>(on_lifecycle),
                ),
                (
                    sys::VIR_DOMAIN_EVENT_ID_MIGRATION_ITERATION,
                    mem::transmute::<PassCallback, GenericCallback>(on_pass),
                ),
                (
                    sys::VIR_DOMAIN_EVENT_ID_JOB_COMPLETED,
                    mem::transmute::<JobCallback, GenericCallback>(on_job_completed),
                ),
                (
                    sys::VIR_DOMAIN_EVENT_ID_BLOCK_JOB_2,
                    mem::transmute::<BlockJobCallback, GenericCallback>(on_block_job),
                ),
                (
                    sys::VIR_DOMAIN_EVENT_ID_METADATA_CHANGE,
                    mem::transmute::<MetadataCallback, GenericCallback>(on_metadata),
                ),
                (sys::VIR_DOMAIN_EVENT_ID_DEVICE_ADDED, device),
                (sys::VIR_DOMAIN_EVENT_ID_DEVICE_REMOVED, device),
            ]
        };
        for (id, callback) in callbacks {
            registration.add(id, callback, sink)?;
        }
        // SAFETY: the connection is valid as long as the registration lives, and the callback uses no argument.
        checked(unsafe {
            sys::virConnectRegisterCloseCallback(
                connection.as_ptr(),
                Some(on_close),
                ptr::null_mut(),
                None,
            )
        })?;
        Ok(registration)
    }

    fn add(
        &mut self,
        id: sys::virDomainEventID,
        callback: GenericCallback,
        sink: &EventSink,
    ) -> Result<(), Error> {
        let opaque = Box::into_raw(Box::new(Arc::clone(sink))).cast::<c_void>();
        // SAFETY: the connection is valid as long as `self` lives; `opaque` is a box that libvirt
        // hands to `free_sink` exactly once, after the last callback.
        let number = unsafe {
            sys::virConnectDomainEventRegisterAny(
                self.connection.as_ptr(),
                ptr::null_mut(),
                id as c_int,
                Some(callback),
                opaque,
                Some(free_sink),
            )
        };
        if number < 0 {
            let error = Error::last_error();
            // SAFETY: libvirt refused, so it kept nothing, and the box is still ours.
            unsafe { free_sink(opaque) };
            return Err(error);
        }
        self.callbacks.push(number);
        Ok(())
    }
}

impl Drop for EventRegistration {
    fn drop(&mut self) {
        // SAFETY: the connection is still held. libvirt reports an error if it has no such callback.
        unsafe { sys::virConnectUnregisterCloseCallback(self.connection.as_ptr(), Some(on_close)) };
        for callback in self.callbacks.drain(..) {
            // SAFETY: the connection is still held, and the number came from it. On a dead
            // connection libvirt forgets the callback all the same and reports an error.
            unsafe {
                sys::virConnectDomainEventDeregisterAny(self.connection.as_ptr(), callback);
            }
        }
    }
}

type GenericCallback =
    unsafe extern "C" fn(sys::virConnectPtr, sys::virDomainPtr, opaque: *mut c_void);
type LifecycleCallback = unsafe extern "C" fn(
    sys::virConnectPtr,
    sys::virDomainPtr,
    event: c_int,
    detail: c_int,
    opaque: *mut c_void,
) -> c_int;
type PassCallback = unsafe extern "C" fn(
    sys::virConnectPtr,
    sys::virDomainPtr,
    iteration: c_int,
    opaque: *mut c_void,
);
type JobCallback = unsafe extern "C" fn(
    sys::virConnectPtr,
    sys::virDomainPtr,
    values: sys::virTypedParameterPtr,
    count: c_int,
    opaque: *mut c_void,
);
type BlockJobCallback = unsafe extern "C" fn(
    sys::virConnectPtr,
    sys::virDomainPtr,
    disk: *const c_char,
    kind: c_int,
    status: c_int,
    opaque: *mut c_void,
);
type MetadataCallback = unsafe extern "C" fn(
    sys::virConnectPtr,
    sys::virDomainPtr,
    kind: c_int,
    namespace: *const c_char,
    opaque: *mut c_void,
);
type DeviceCallback = unsafe extern "C" fn(
    sys::virConnectPtr,
    sys::virDomainPtr,
    alias: *const c_char,
    opaque: *mut c_void,
);

extern "C" fn on_close(_: sys::virConnectPtr, _: c_int, _: *mut c_void) {
    count_event();
}

unsafe extern "C" fn on_block_job(
    _: sys::virConnectPtr,
    domain: sys::virDomainPtr,
    _: *const c_char,
    _: c_int,
    _: c_int,
    opaque: *mut c_void,
) {
    // SAFETY: libvirt passes a valid domain and the box that was registered.
    unsafe { deliver(domain, opaque, |_| DomainEvent::BlockJob) };
}

unsafe extern "C" fn on_metadata(
    _: sys::virConnectPtr,
    domain: sys::virDomainPtr,
    _: c_int,
    _: *const c_char,
    opaque: *mut c_void,
) {
    // SAFETY: libvirt passes a valid domain and the box that was registered.
    unsafe { deliver(domain, opaque, DomainEvent::Edited) };
}

unsafe extern "C" fn on_device(
    _: sys::virConnectPtr,
    domain: sys::virDomainPtr,
    _: *const c_char,
    opaque: *mut c_void,
) {
    // SAFETY: libvirt passes a valid domain and the box that was registered.
    unsafe { deliver(domain, opaque, DomainEvent::Edited) };
}

unsafe extern "C" fn on_lifecycle(
    _: sys::virConnectPtr,
    domain: sys::virDomainPtr,
    event: c_int,
    detail: c_int,
    opaque: *mut c_void,
) -> c_int {
    // SAFETY: libvirt passes a valid domain and the box that was registered.
    unsafe {
        deliver(domain, opaque, |vm| DomainEvent::Lifecycle {
            vm,
            event: event.unsigned_abs(),
            detail: detail.unsigned_abs(),
        });
    }
    0
}

unsafe extern "C" fn on_pass(
    _: sys::virConnectPtr,
    domain: sys::virDomainPtr,
    _: c_int,
    opaque: *mut c_void,
) {
    // SAFETY: libvirt passes a valid domain and the box that was registered.
    unsafe { deliver(domain, opaque, DomainEvent::Pass) };
}

unsafe extern "C" fn on_job_completed(
    _: sys::virConnectPtr,
    domain: sys::virDomainPtr,
    _: sys::virTypedParameterPtr,
    _: c_int,
    opaque: *mut c_void,
) {
    // SAFETY: libvirt passes a valid domain and the box that was registered.
    unsafe { deliver(domain, opaque, DomainEvent::JobCompleted) };
}

/// # Safety
///
/// `domain` is valid, and `opaque` is the box of an [`EventSink`] that is not freed yet.
unsafe fn deliver(
    domain: sys::virDomainPtr,
    opaque: *mut c_void,
    event: impl FnOnce(VmId) -> DomainEvent,
) {
    let mut id = [0; 16];
    // SAFETY: the domain is valid, and libvirt writes exactly 16 bytes (VIR_UUID_BUFLEN).
    if unsafe { sys::virDomainGetUUID(domain, id.as_mut_ptr()) } != 0 {
        return;
    }
    // SAFETY: by this function's own condition.
    let sink = unsafe { &*opaque.cast::<EventSink>() };
    sink(event(VmId(id)));
    count_event();
}

unsafe extern "C" fn free_sink(opaque: *mut c_void) {
    // SAFETY: `opaque` is the box made in `EventRegistration::add`, and this is its only end.
    drop(unsafe { Box::from_raw(opaque.cast::<EventSink>()) });
}
