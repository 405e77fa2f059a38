//! `lifeboat validate`: checks a configuration file without a daemon.

use std::path::Path;

use super::{failure::Failure, output::print};
use crate::config::Config;

pub(super) fn run(file: &Path) -> Result<(), Failure> {
    let config = Config::load(file)?;
    let count = |site: &&str| {
        format!("{site} {}", config.nodes.iter().filter(|node| node.site == **site).count())
    };
    let sites: Vec<String> = config.sites().iter().map(count).collect();
    print(&format!("{} is valid. Hosts per site: {}", file.display(), sites.join(", ")))
}
