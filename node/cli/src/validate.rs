//! `lifeboat validate`: checks a configuration file without a daemon.

use std::path::Path;

use super::{
    failure::Failure,
    output::{print, remark},
};
use crate::config::{Config, failover::why_not_fenced};

pub(super) fn run(file: &Path) -> Result<(), Failure> {
    let config = Config::load(file)?;
    warn_of_fences(&config)?;
    let count = |site: &&str| {
        format!("{site} {}", config.nodes.iter().filter(|node| node.site == **site).count())
    };
    let sites: Vec<String> = config.sites().iter().map(count).collect();
    print(&format!("{} is valid. Hosts per site: {}", file.display(), sites.join(", ")))
}

/// These are only warnings, because the daemon starts with them.
fn warn_of_fences(config: &Config) -> Result<(), Failure> {
    for (host, agent) in config.failover()?.fences {
        let paths = [agent.program, agent.options].into_iter();
        let missing = paths.filter(|it| matches!(it.try_exists(), Ok(false)));
        let missing = missing.map(|it| format!("{} does not exist", it.display()));
        for why in why_not_fenced(config, &host).map(str::to_owned).into_iter().chain(missing) {
            remark(&format!(
                "warning: {host} cannot be fenced: {why}; correct its [[fence]] entry"
            ));
        }
    }
    Ok(())
}
