//! The libvirt driver's modules form layers. Test code is exempt.

use std::{fs, path::Path};

/// A module may import only those before it.
const LAYERS: &str = "hold config support api needs durable disks records activity host compat confine admission transfer drill replicas migration inventory";
/// The implementations of the public traits, and the tests against real libvirt.
const TOP: [&str; 7] = ["mod", "fuzz", "guests", "points", "preflight", "standby", "lab"];

/// The first segment of each path in a `use` tree.
fn heads(tree: &str) -> Vec<&str> {
    let (mut heads, mut depth, mut starts) = (Vec::new(), 0, true);
    let is_sign = |c: char| !c.is_alphanumeric() && c != '_';
    for token in tree.split_inclusive(is_sign) {
        let word = token.trim_end_matches(is_sign);
        if starts && !word.is_empty() {
            heads.push(word);
            starts = false;
        }
        depth += i32::from(token.ends_with('{')) - i32::from(token.ends_with('}'));
        starts |= depth == 1 && token.ends_with(',');
        if depth <= 0 {
            break;
        }
    }
    heads
}

/// What a file or folder imports from the driver's root, which is `depth` modules above it.
fn imported(path: &Path, depth: usize) -> Vec<String> {
    if path.is_dir() {
        let files = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
        return files
            .filter(|it| !it.ends_with("tests.rs"))
            .flat_map(|it| imported(&it, depth + usize::from(!it.ends_with("mod.rs"))))
            .collect();
    }
    let text = fs::read_to_string(path).unwrap();
    let lines = text.lines().take_while(|line| !line.ends_with("mod tests {"));
    let code: String = lines.filter(|line| !line.trim_start().starts_with("//")).collect();
    let code = code.replace(&"super::".repeat(depth), "libvirt::");
    code.split("libvirt::").skip(1).flat_map(heads).map(String::from).collect()
}

#[test]
fn each_layer_imports_only_those_below_it() {
    let layers: Vec<&str> = LAYERS.split(' ').collect();
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/libvirt");
    for path in fs::read_dir(&root).unwrap().map(|entry| entry.unwrap().path()) {
        let module = path.file_stem().unwrap().to_str().unwrap();
        if TOP.contains(&module) {
            continue;
        }
        let level = layers.iter().position(|it| *it == module).expect(module);
        for other in imported(&path, 1) {
            assert!(layers[..=level].contains(&other.as_str()), "{module} imports {other}");
        }
    }
    assert!(
        imported(&root.join("migration"), 1).contains(&"replicas".into()),
        "imports go unnoticed"
    );
    assert_eq!(heads("{a::{b, c}, d}, e"), ["a", "d"]);
}

/// libvirt translates its messages, and rewords them between releases.
#[test]
fn nothing_searches_a_message_of_libvirt() {
    let mut open = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("src")];
    while let Some(path) = open.pop() {
        if path.is_dir() {
            open.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
            continue;
        }
        let code: String = fs::read_to_string(&path).unwrap().split_whitespace().collect();
        for after in code.split(".message()").skip(1) {
            let is_only_shown = !after.starts_with(['.', '=', '!'])
                || [".to_owned()", ".trim_end()"].iter().any(|it| after.starts_with(it));
            assert!(is_only_shown, "{}: .message(){after:.30}", path.display());
        }
    }
}
