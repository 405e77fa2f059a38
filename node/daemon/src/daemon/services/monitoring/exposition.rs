//! One page of metrics in the Prometheus text format.

use std::sync::atomic::AtomicU64;

use prometheus_client::{
    encoding::text::encode_registry,
    metrics::{
        counter::Counter,
        family::Family,
        gauge::{ConstGauge, Gauge},
    },
    registry::Registry,
};

pub(super) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
const PREFIX: &str = "lifeboat";

/// A metric without a value is left out. Help texts get their full stop from the library.
pub(super) struct Page {
    registry: Registry,
    counters: Vec<&'static str>,
}

impl Page {
    pub(super) fn new() -> Self {
        Self { registry: Registry::with_prefix(PREFIX), counters: Vec::new() }
    }

    pub(super) fn gauge(&mut self, name: &str, help: &str, value: impl Into<Option<f64>>) {
        if let Some(value) = value.into() {
            self.registry.register(name, help, ConstGauge::new(value));
        }
    }

    /// A gauge with one label.
    pub(super) fn gauges<'a>(
        &mut self,
        name: &str,
        help: &str,
        label: &'static str,
        values: impl IntoIterator<Item = (&'a str, f64)>,
    ) {
        self.gauges_by(name, help, [label], values.into_iter().map(|(key, value)| ([key], value)));
    }

    /// A gauge with several labels.
    pub(super) fn gauges_by<'a, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        labels: [&'static str; N],
        values: impl IntoIterator<Item = ([&'a str; N], f64)>,
    ) {
        let family = Family::<Vec<(&str, String)>, Gauge<f64, AtomicU64>>::default();
        let mut is_empty = true;
        for (keys, value) in values {
            family
                .get_or_create(&labels.into_iter().zip(keys.map(str::to_owned)).collect())
                .set(value);
            is_empty = false;
        }
        if !is_empty {
            self.registry.register(name, help, family);
        }
    }

    /// `name` is without `_total`.
    pub(super) fn counter(&mut self, name: &'static str, help: &str, counter: &Counter) {
        self.registry.register(name, help, counter.clone());
        self.counters.push(name);
    }

    pub(super) fn finish(self) -> String {
        let mut text = String::new();
        encode_registry(&mut text, &self.registry).expect("writing to a string cannot fail");
        // The library writes OpenMetrics, which leaves `_total` out of a counter's HELP and TYPE lines.
        for name in self.counters {
            text = text.replace(&format!(" {PREFIX}_{name} "), &format!(" {PREFIX}_{name}_total "));
        }
        text
    }
}
