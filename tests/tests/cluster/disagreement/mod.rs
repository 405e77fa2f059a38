//! Hosts whose configurations differ.
