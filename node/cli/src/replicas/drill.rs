//! `lifeboat recover --test`, and its report.

mod outcome;

use std::{fs, path::Path, time::SystemTime};

use data_encoding::BASE64;

use self::outcome::{advice, headline, notes};
use super::{
    operation,
    points::{incomplete, request},
};
use crate::{
    api::{
        operations::OperationRequest,
        points::{PointRequest, Screen, Test, TestInfo, Tests},
    },
    connect::Daemon,
    failure::Failure,
    legible,
    output::{print, print_json, remark},
    render::{
        problems::with_codes,
        replicas::span,
        table::{row, table, text},
        words::{moment, time},
    },
};

const TITLES: [&str; 7] =
    ["VM", "Host", "Data age", "Started after", "Boot time", "Check", "Result"];

pub(super) async fn run(
    daemon: &Daemon,
    test: Test,
    html: Option<&Path>,
    detach: bool,
    json: bool,
) -> Result<(), Failure> {
    // An earlier report must not stand for a test that did not finish.
    if let Some(file) = html {
        write_page(file, None, daemon).await.map_err(Failure::Usage)?;
    }
    remark(
        "Booting test copies on isolated networks. Each has 3 minutes to pass its check, unless its policy has a --ready-timeout.",
    );
    let all: Tests = request(daemon, &PointRequest::Test(test)).await?;
    match &all.operation {
        Some(id) if detach => operation::detach(id, &all, json),
        Some(id) => {
            remark(&legible::name(&format!("This is task {id}.")));
            operation::to_the_end(daemon, id, html, json).await
        }
        // An earlier daemon answers with the results.
        None => {
            show(&all, html, json, daemon).await?;
            all.failure().map(Failure::NotDone).map_or(Ok(()), Err)
        }
    }
}

pub(super) async fn show(
    all: &Tests,
    html: Option<&Path>,
    json: bool,
    daemon: &Daemon,
) -> Result<(), Failure> {
    if json {
        print_json(&with_codes(all))?;
    } else if !all.vms.is_empty() {
        print(&render(all))?;
    }
    let Some(file) = html else { return Ok(()) };
    write_page(file, Some(all), daemon).await.map_err(Failure::other)
}

pub(super) fn render(all: &Tests) -> String {
    let mut made = table(&TITLES);
    all.vms.iter().for_each(|vm| made.add_row(row(cells(vm))));
    let closing = [vec![headline(all)], advice(all)].concat().join("\n");
    let parts = [text(made), notes(all).join("\n"), closing];
    String::from_iter(parts.iter().filter(|it| !it.is_empty()).map(|it| format!("\n{it}\n")))
        .trim_end()
        .to_owned()
}

/// `all`: `None` until the test has ended.
pub(super) async fn write_page(
    file: &Path,
    all: Option<&Tests>,
    daemon: &Daemon,
) -> Result<(), String> {
    let page = match all {
        Some(all) => {
            let notes = [notes(all), advice(all)].concat();
            page(&headline(all), &all.vms, &notes, &screens(all, daemon).await)
        }
        None => page("The test has not finished.", &[], &[], ""),
    };
    fs::write(file, page)
        .map_err(|error| format!("cannot write the report: {error}; give --html a writable file"))
}

pub(super) async fn clean(daemon: &Daemon, vms: Vec<String>, json: bool) -> Result<(), Failure> {
    let removed: Vec<String> = request(daemon, &PointRequest::EndTests { vms }).await?;
    match &removed[..] {
        _ if json => print_json(&serde_json::json!({ "removed": removed })),
        [] => print("No reachable host has such a test copy."),
        names => print(&format!("Removed the test copies of {}.", names.join(", "))),
    }
}

fn cells(vm: &TestInfo) -> [String; 7] {
    [
        Some(vm.name.clone()),
        vm.host.clone(),
        vm.data_age_s.map(span),
        vm.started_after_ms.map(time),
        vm.boot_ms.map(time),
        vm.check.clone(),
        Some(vm.outcome.name().into()),
    ]
    .map(|it| it.unwrap_or_else(|| "-".into()))
}

/// The figures of the copies' consoles.
async fn screens(all: &Tests, daemon: &Daemon) -> String {
    let mut figures = String::new();
    for one in all.vms.iter().filter(|it| it.started_after_ms.is_some()) {
        let (Some(id), vm) = (all.operation.clone(), one.id.clone()) else { continue };
        let screen: Result<Option<Screen>, _> =
            daemon.ask(&OperationRequest::TestScreen { id, vm }).await;
        figures += &figure(&one.name, &screen.ok().flatten().unwrap_or_default());
    }
    figures
}

fn figure(name: &str, Screen { png, serial }: &Screen) -> String {
    // Another host has sent it.
    let png = png.as_ref().filter(|it| BASE64.decode(it.as_bytes()).is_ok());
    let image =
        png.map(|it| format!("<img alt=\"Its screen\" src=\"data:image/png;base64,{it}\">"));
    let parts = String::from_iter(
        image.into_iter().chain((!serial.is_empty()).then(|| element("pre", serial))),
    );
    let parts = if parts.is_empty() {
        element("p", "There is no screenshot and no serial output.")
    } else {
        parts
    };
    format!("<figure>{}{parts}</figure>\n", element("figcaption", name))
}

fn element(name: &str, text: &str) -> String {
    format!("<{name}>{}</{name}>", text.replace('&', "&amp;").replace('<', "&lt;"))
}

fn page(verdict: &str, all: &[TestInfo], notes: &[String], figures: &str) -> String {
    let row = |vm: &TestInfo| {
        format!(
            "<tr class=\"{}\">{}</tr>\n",
            vm.outcome.name(),
            cells(vm).map(|it| element("td", &it)).concat()
        )
    };
    format!(
        r#"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; img-src data:; style-src 'unsafe-inline'">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>Lifeboat test recovery</title>
<style>
body {{ font: 15px/1.5 system-ui, sans-serif; max-width: 60rem; margin: 2rem auto; padding: 0 1rem }}
div {{ overflow-x: auto }} table {{ border-collapse: collapse; width: 100% }}
th, td {{ text-align: left; padding: .4rem .8rem .4rem 0; border-bottom: 1px solid #ccc }}
.passed td:last-child {{ color: #17753a }} .unverified td:last-child {{ color: #9a6700 }}
.failed td:last-child {{ color: #c0261c; font-weight: bold }}
figure {{ margin: 2rem 0 }} figcaption {{ font-weight: bold }} img {{ max-width: 100% }} pre {{ overflow-x: auto }}
</style>
<h1>Test recovery: {verdict}</h1>
<p>{}</p>
<div><table><tr>{}</tr>
{}</table></div>
<ul>{}</ul>
{figures}</html>
"#,
        moment(SystemTime::now()),
        TITLES.map(|it| element("th", it)).concat(),
        String::from_iter(all.iter().map(row)),
        String::from_iter(notes.iter().map(|it| element("li", it))),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_stays_text_in_the_page() {
        let name = "<script>&amp;".to_owned();
        let figure =
            figure(&name, &Screen { png: Some(format!("\">{name}")), serial: name.clone() });
        let page =
            page("", &[TestInfo { name: name.clone(), ..TestInfo::default() }], &[name], &figure);
        assert_eq!(
            (page.matches("&lt;script>&amp;amp;").count(), page.contains("<script")),
            (4, false)
        );
    }
}
