//! Decides which parts of a reloaded file take effect.

use crate::config::Source;

/// The keys of this host's identity that differ. Nothing of such a file can be applied.
pub(super) fn identity_changes(running: &Source, new: &Source) -> Vec<&'static str> {
    let (was, is) = (running.own(), new.own());
    differing([
        ("name", was.name != is.name),
        ("site of this host", was.site != is.site),
        ("peer of this host", was.peer != is.peer),
    ])
}

/// Puts the settings that only a restart can change back into `new`, and names those that differed.
pub(super) fn keep_fixed(started: &Source, new: &mut Source) -> Vec<&'static str> {
    fn keep<T: PartialEq + Clone>(was: &T, is: &mut T) -> bool {
        std::mem::replace(is, was.clone()) != *was
    }
    let (was, is) = (&started.config, &mut new.config);
    differing([
        ("key_file", keep(&was.key_file, &mut is.key_file)),
        ("state_dir", keep(&was.state_dir, &mut is.state_dir)),
        ("run_dir", keep(&was.run_dir, &mut is.run_dir)),
        ("control_group", keep(&was.control_group, &mut is.control_group)),
        // Not put back: a new carrier reads it from the file, and would count as outdated for ever.
        ("[log]", was.log != is.log),
        ("[hypervisor]", keep(&was.hypervisor, &mut is.hypervisor)),
        ("[timing]", keep(&was.timing, &mut is.timing)),
        ("read_group", started.access.read_group != new.access.read_group),
    ])
}

fn differing<const N: usize>(keys: [(&'static str, bool); N]) -> Vec<&'static str> {
    keys.into_iter().filter(|(_, differs)| *differs).map(|(key, _)| key).collect()
}
