//! The page of settings. `settings.txt` has a line `key | default | text` for each key.

use super::{table_head, table_row};
use crate::config::failover;
use crate::config::shared::Setting;

const INTRODUCTION: &str = "\
# Settings

A setting is either in a host's file, `/etc/lifeboat/lifeboat.toml`, or shared with `lifeboat config set`. The column \"Shared\" says whether a key can be shared \
for the whole cluster, and also for one site with `--site`. A value in a host's file takes precedence over the site's value, and the site's value over the cluster's.

A shared value applies at once. After you have edited a file, run `lifeboat validate` and `systemctl reload lifeboat`. \
Where the table says that a change needs a restart, run `systemctl restart lifeboat` instead.

Write values with their units, such as `200Mbit/s`, `1.5GiB`, `500ms` or `5%`. For `config set`, separate the items of a list with commas. \
In a file, `power.ups` is the key `ups` under `[power]`. The tables `[[node]]`, `[[link]]`, `[[mapping]]` and `[[fence]]` can be repeated. \
Capital letters stand for a name of yours, so these two forms mean the same:

```console
# lifeboat config set link.a.b.ceiling=400Mbit/s mapping.b.bridges.br0=br1
```

```toml
[[link]]
from = \"a\"
to = [\"b\"]
ceiling = \"400Mbit/s\"

[[mapping]]
site = \"b\"
bridges = { br0 = \"br1\" }
```
";

pub(super) fn page() -> String {
    let rows = include_str!("settings.txt").lines().map(|line| {
        let [key, default, text] = Vec::from_iter(line.splitn(3, " | "))[..] else {
            panic!("this setting lacks its default or its text: {line}")
        };
        table_row(&[&format!("`{key}`"), default, sharing(key), text])
    });
    let head = table_head(&["Key", "Default", "Shared", "Meaning"]);
    format!("{INTRODUCTION}{head}{}", String::from_iter(rows))
}

fn sharing(key: &str) -> &'static str {
    let is_accepted = |key: &str| key.parse::<Setting>().is_ok() && !key.starts_with(failover::VMS);
    match (is_accepted(key), is_accepted(&format!("site.SITE.{key}"))) {
        (false, _) => "No",
        (true, false) => "Cluster",
        (true, true) => "Cluster or site",
    }
}
