//! Finds the evacuation that an operator means.

use lifeboat_protocol::EvacuationId;

/// A shorter prefix is too likely a typing error.
const SHORTEST_PREFIX: usize = 4;

/// The id that `given` is, or is the only beginning of.
pub(super) fn resolve(
    given: &str,
    known: impl Iterator<Item = EvacuationId>,
) -> Result<EvacuationId, String> {
    let wanted = given.to_ascii_lowercase();
    let begins =
        |id: &EvacuationId| wanted.len() >= SHORTEST_PREFIX && id.to_string().starts_with(&wanted);
    let found: Vec<EvacuationId> = known.filter(begins).collect();
    match (found.iter().find(|id| id.to_string() == wanted), found.as_slice()) {
        (Some(id), _) | (None, [id]) => Ok(*id),
        (None, []) => {
            Err(format!("there is no evacuation {given}; `lifeboat status --all` lists them"))
        }
        (None, several) => {
            let ids: Vec<String> = several.iter().map(ToString::to_string).collect();
            Err(format!("{given} matches the evacuations {}; give more digits", ids.join(" and ")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_must_be_unique_and_long_enough() {
        let known = [0x6b2e_384c, 0x6_b2e3_84c1, 0x6b2e_9000, 0x77aa_0000].map(EvacuationId);
        let resolved = |given| resolve(given, known.into_iter());
        assert_eq!(resolved("6b2e384c"), Ok(known[0]));
        assert_eq!(resolved("6B2E9"), Ok(known[2]));
        assert_eq!(resolved("77aa"), Ok(known[3]));
        assert!(resolved("6b2e3").unwrap_err().contains("6b2e384c and 6b2e384c1"));
        for given in ["", "77a", "aa00"] {
            assert!(resolved(given).unwrap_err().contains("there is no evacuation"), "{given}");
        }
    }
}
