//! Completes the VMs, sources and destinations that an operator has given to `plan` or `evacuate`.

use std::collections::BTreeSet;

use super::{args::TermsArgs, connect::Daemon, failure::Failure, names};
use crate::{
    api::{Request, Status, VmInfo, steering::Select},
    legible,
};

/// Each host with its site.
type Hosts<'a> = [(&'a str, &'a str)];

pub(super) async fn complete(
    daemon: &Daemon,
    terms: &mut TermsArgs,
    select: &mut Select,
) -> Result<(), Failure> {
    if terms.to.len() <= 1 {
        require_source(terms, select)?;
    }
    // The usual command in an emergency needs no further question to the daemon.
    let status = match terms.from.len() == 1 && terms.to.len() == 1 {
        true => Vec::new(),
        false => daemon.ask::<Status>(&Request::Status).await?.hosts,
    };
    let hosts = Vec::from_iter(status.iter().map(|it| (it.name.as_str(), it.site.as_str())));
    // These flags take several words, and so also the VMs that follow them.
    for places in [&mut terms.from, &mut terms.to] {
        while let [_, .., last] = &places[..]
            && site_of(&hosts, last).is_none()
            && !names::expand(daemon, &mut vec![last.clone()]).await.is_empty()
        {
            select.vms.extend(places.pop());
        }
    }
    require_source(terms, select)?;
    let given = select.vms.clone();
    let mut sources = names::expand(daemon, &mut select.vms).await;
    names::expand(daemon, &mut select.exclude).await;
    if terms.from.is_empty() {
        if !select.groups.is_empty() {
            let vms: Vec<VmInfo> = daemon.ask(&Request::Vms).await?;
            let members = vms.into_iter().filter(|it| names::is_in_group(&select.groups, it));
            sources.extend(members.map(|it| it.host));
        }
        let words = [given, select.groups.clone()].concat().join(", ");
        terms.from = default_from(&hosts, sources, &terms.to, &words).map_err(wrong)?;
    }
    if terms.to.is_empty() {
        terms.to = vec![default_to(&hosts, &terms.from).map_err(wrong)?];
    }
    Ok(())
}

fn require_source(terms: &TermsArgs, select: &Select) -> Result<(), Failure> {
    match terms.from.is_empty() && select.vms.is_empty() && select.groups.is_empty() {
        true => {
            Err(wrong("name the VMs to move, or the sites or hosts to drain with --from".into()))
        }
        false => Ok(()),
    }
}

fn wrong(why: String) -> Failure {
    Failure::Usage(legible::name(&why))
}

fn site_of<'a>(hosts: &Hosts<'a>, place: &str) -> Option<&'a str> {
    hosts.iter().find(|(host, site)| [*host, *site].contains(&place)).map(|it| it.1)
}

/// The VMs that are at a destination already stay where they are, so that the command can be repeated.
fn default_from(
    hosts: &Hosts<'_>,
    sources: Vec<String>,
    to: &[String],
    words: &str,
) -> Result<Vec<String>, String> {
    let is_there =
        |host: &String| site_of(hosts, host).is_some_and(|site| to.iter().any(|it| it == site));
    let (there, from): (Vec<_>, Vec<_>) =
        BTreeSet::from_iter(sources).into_iter().partition(is_there);
    match (from.is_empty(), there.is_empty()) {
        (false, _) => Ok(from),
        (true, true) => Err(format!("\"{words}\" matches no VM; `lifeboat vms` lists them")),
        (true, false) => Err(format!(
            "the selected VMs are at the destination already; to move them to another host there, add --from {}",
            there.join(",")
        )),
    }
}

fn default_to(hosts: &Hosts<'_>, from: &[String]) -> Result<String, String> {
    let mut others = BTreeSet::from_iter(hosts.iter().map(|it| it.1));
    for place in from {
        let unknown =
            || format!("there is no site or host \"{place}\"; `lifeboat status` lists them");
        others.remove(site_of(hosts, place).ok_or_else(unknown)?);
    }
    match Vec::from_iter(others)[..] {
        [only] => Ok(only.into()),
        [] => {
            Err("no site is left beside those of the sources; name the destination with --to"
                .into())
        }
        ref several => Err(format!("name the destination with --to: {}", several.join(" or "))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTS: [(&str, &str); 4] = [("a1", "a"), ("a2", "a"), ("b1", "b"), ("c1", "c")];

    fn words(text: &str) -> Vec<String> {
        text.split_whitespace().map(Into::into).collect()
    }

    #[test]
    fn the_destination_may_be_left_out_only_if_there_is_no_choice() {
        assert_eq!(default_to(&HOSTS[..3], &words("a1")).unwrap(), "b");
        assert_eq!(default_to(&HOSTS, &words("a b1")).unwrap(), "c");
        for (from, says) in [("a", "--to: b or c"), ("a b c", "--to"), ("x", "no site or host")] {
            assert!(default_to(&HOSTS, &words(from)).unwrap_err().contains(says), "{from}");
        }
    }

    #[test]
    fn the_sources_are_the_hosts_of_the_vms_that_have_yet_to_move() {
        let from = |sources| default_from(&HOSTS, words(sources), &words("b"), "web*");
        assert_eq!(from("a2 b1 a1 a2").unwrap(), ["a1", "a2"]);
        assert!(from("b1").unwrap_err().ends_with("--from b1"));
        assert!(from("").unwrap_err().contains("matches no VM"));
    }
}
