//! The UPS, the hook and the metrics.
