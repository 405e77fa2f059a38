//! Checks the manual against the program.

use lifeboat_protocol::codes::Code;

#[test]
fn troubleshooting_lists_exactly_the_catalogue() {
    let rows = include_str!("../../docs/troubleshooting.md").lines();
    let listed: Vec<&str> =
        rows.filter_map(|row| row.strip_prefix("| `")?.split('`').next()).collect();
    let catalogue: Vec<&str> = Code::ALL.iter().map(|code| code.name()).collect();
    assert_eq!(listed, catalogue);
}
