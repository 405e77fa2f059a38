//! Member lists that differ between hosts.

use lifeboat_protocol::{Directory, Input, directory::LinkSpec};

use super::Cluster;

impl Cluster {
    /// The scenario's directory, with each host in the site that `site_of` gives it, if any.
    pub(crate) fn directory_with(
        &self,
        site_of: impl Fn(usize, &str) -> Option<&str>,
        change: impl Fn(&mut LinkSpec),
    ) -> Directory {
        let hosts = self.hosts.iter().enumerate().filter_map(|(number, host)| {
            Some((host.name.clone(), site_of(number, &self.sites[host.site])?.to_owned()))
        });
        let hosts: Vec<(String, String)> = hosts.collect();
        let links = self.directory.links().map(|(_, link)| LinkSpec {
            from: self.directory.site_name(link.from),
            to: link.to.iter().map(|site| self.directory.site_name(*site)).collect(),
            ceiling: link.ceiling,
            initial: link.initial,
            reserve_permille: link.reserve_permille,
            window: link.window,
        });
        let exists = |site: &String| hosts.iter().any(|(_, other)| other == site);
        let mut links: Vec<_> = links.filter(|it| exists(&it.from) && exists(&it.to[0])).collect();
        links.iter_mut().for_each(change);
        Directory::new(&hosts, &links).expect("a valid directory")
    }

    pub(crate) fn directory_without(&self, absent: &[usize]) -> Directory {
        self.directory_with(|host, site| (!absent.contains(&host)).then_some(site), |_| {})
    }

    /// Starts a daemon that does not compare its directory with others, like one of an older version.
    pub(crate) fn start_with(&mut self, host: usize, directory: Directory) {
        self.disturb();
        let whole = std::mem::replace(&mut self.directory, directory);
        self.compares_settings = false;
        self.start(host);
        (self.directory, self.compares_settings) = (whole, true);
    }

    /// Gives a daemon a directory, and starts it if it does not run.
    pub(crate) fn give(&mut self, host: usize, directory: Directory) {
        if self.hosts[host].daemon.is_none() {
            self.start_with(host, directory.clone());
        }
        self.disturb();
        let now = self.local(host);
        let node = self.hosts[host].daemon.as_mut().expect("the daemon runs");
        node.reconfigure(now, directory, Vec::new()).expect("it lists itself");
        self.input(host, Input::Wake);
    }

    /// The same with all hosts except `absent`.
    pub(crate) fn list_all_but(&mut self, host: usize, absent: &[usize]) {
        self.give(host, self.directory_without(absent));
    }
}
