//! The crate's top-level modules form layers: none imports another that imports it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

type Graph = BTreeMap<String, BTreeSet<String>>;

/// A component with a layer of its own, unlike the adapters beside it.
const RELEASED: &str = "compat/ownership";

/// The code of a file or folder, without comments and unit tests.
fn code(path: &Path) -> String {
    if path.is_dir() {
        let paths = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
        return paths.filter(|it| !it.ends_with(RELEASED)).map(|it| code(&it)).collect();
    }
    if path.ends_with("tests.rs") {
        return String::new();
    }
    let text = fs::read_to_string(path).unwrap();
    let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    text.lines()
        .filter(|line| !line.trim_start().starts_with("//"))
        .flat_map(|it| [it, "\n"])
        .collect()
}

/// The first segment of every path that starts with `crate::`.
fn imported(code: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for rest in code.split("crate::").skip(1) {
        let (mut depth, mut starts) = (0, true);
        for token in rest.split_inclusive(|c: char| !c.is_alphanumeric() && c != '_') {
            let word = token.trim_end_matches(|c: char| !c.is_alphanumeric() && c != '_');
            if starts && !word.is_empty() {
                names.insert(word.to_owned());
                starts = false;
            }
            depth += i32::from(token.ends_with('{') && (depth > 0 || starts));
            depth -= i32::from(token.ends_with('}'));
            starts |= depth == 1 && token.ends_with(',');
            if depth <= 0 {
                break;
            }
        }
    }
    names
}

fn graph() -> Graph {
    let mut graph = Graph::new();
    let mut add = |module: &str, path: &Path| {
        let code = code(path).replace("compat::ownership", "released_ownership");
        let others = imported(&code).into_iter().filter(|other| other != module);
        graph.entry(module.into()).or_default().extend(others);
    };
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    for entry in fs::read_dir(&source).unwrap() {
        let path = entry.unwrap().path();
        add(path.file_stem().unwrap().to_str().unwrap(), &path);
    }
    add("released_ownership", &source.join(RELEASED));
    graph
}

/// The modules that are in a cycle, or import one.
fn cyclic(mut graph: Graph) -> Graph {
    let is_leaf =
        |graph: &Graph, module: &String| graph[module].iter().all(|it| !graph.contains_key(it));
    while let Some(leaf) = graph.keys().find(|module| is_leaf(&graph, module)).cloned() {
        graph.remove(&leaf);
    }
    graph
}

#[test]
fn there_is_no_import_cycle() {
    let mut graph = graph();
    assert_eq!(cyclic(graph.clone()), Graph::new());
    graph.get_mut("cluster").unwrap().insert("scheduler".into());
    assert!(cyclic(graph).contains_key("cluster"), "a cycle goes unnoticed");
}

#[test]
fn no_component_sees_the_node() {
    for (module, imports) in graph().into_iter().filter(|(module, _)| module != "lib") {
        assert!(!imports.contains("node") && !imports.contains("Node"), "{module}");
    }
}

#[test]
fn migrations_reach_the_released_rules_through_one_file() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/migration");
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let importers = paths.filter(|path| imported(&code(path)).contains("compat"));
    let names = Vec::from_iter(importers.map(|path| path.file_name().unwrap().to_owned()));
    assert_eq!(names, ["owners.rs"]);
}
