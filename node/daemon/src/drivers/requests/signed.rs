//! Requests that carry an operator's signature.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::UNIX_EPOCH,
};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{config::members::Key, identity::NodeIdentity};

/// The name that wraps a [`Signed`].
pub(crate) const NAME: &str = "signed";
/// The sender can repeat a request for this long. It allows for clocks that are off after a power failure.
const VALID_FOR_S: u64 = 3600;

/// An operator's secret key, which a daemon has for one command.
pub(crate) type Operator = Arc<NodeIdentity>;

#[derive(Clone)]
pub(crate) enum Signer {
    Key(Operator),
    /// Any other request goes unsigned.
    Stored(Arc<Signatures>),
}

tokio::task_local! {
    static SIGNER: Option<Signer>;
}

/// Signs the requests that `work` makes.
pub(crate) fn signing<F: Future>(
    operator: Option<Operator>,
    work: F,
) -> impl Future<Output = F::Output> {
    SIGNER.scope(operator.map(Signer::Key), work)
}

/// The same, also without the key.
pub(crate) fn signing_as<F: Future>(signer: Signer, work: F) -> impl Future<Output = F::Output> {
    SIGNER.scope(Some(signer), work)
}

/// Signatures that were made in advance, by the digest of a request and its hosts. They are no secret: each allows
/// only what its request would if it were sent at once and repeated.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Signatures(BTreeMap<String, Signature>);

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Signature {
    unix_s: u64,
    by: Key,
    signature: String,
}

impl Signatures {
    pub(crate) fn add(&mut self, operator: &Operator, request: &Value, from: &str, to: &str) {
        let Signed { request, unix_s, by, signature } = Signed::new(operator, request, from, to);
        self.0.insert(digest(&request, from, to), Signature { unix_s, by, signature });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

fn digest(request: &str, from: &str, to: &str) -> String {
    blake3::hash(format!("{from}\n{to}\n{request}").as_bytes()).to_string()
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Signed {
    /// JSON, as it was signed.
    request: String,
    unix_s: u64,
    by: Key,
    signature: String,
}

impl Signed {
    fn new(operator: &Operator, request: &Value, from: &str, to: &str) -> Self {
        let signed = Self {
            request: request.to_string(),
            unix_s: unix_s(),
            by: Key(operator.peer_id()),
            signature: String::new(),
        };
        Self { signature: operator.sign(&signed.bytes(from, to)), ..signed }
    }

    /// `None` outside of [`signing`].
    pub(super) fn wrap(request: &Value, from: &str, to: &str) -> Option<Value> {
        let signed = match SIGNER.try_with(Clone::clone).ok()?? {
            Signer::Key(operator) => Self::new(&operator, request, from, to),
            Signer::Stored(all) => {
                let request = request.to_string();
                let Signature { unix_s, by, signature } =
                    all.0.get(&digest(&request, from, to))?.clone();
                Self { request, unix_s, by, signature }
            }
        };
        Some(json!({ NAME: signed }))
    }

    /// The request, and whether one of `operators` has signed it lately for these two hosts.
    pub(crate) fn open(
        &self,
        from: &str,
        to: &str,
        operators: &BTreeSet<Key>,
    ) -> serde_json::Result<(Value, bool)> {
        let is_valid = operators.contains(&self.by)
            && self.unix_s.abs_diff(unix_s()) <= VALID_FOR_S
            && self.by.has_signed(&self.bytes(from, to), &self.signature);
        Ok((serde_json::from_str(&self.request)?, is_valid))
    }

    fn bytes(&self, from: &str, to: &str) -> Vec<u8> {
        format!("lifeboat request 1\n{from}\n{to}\n{}\n{}", self.unix_s, self.request).into_bytes()
    }
}

fn unix_s() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stored_signature_signs_only_its_own_request() {
        let (operator, mut all) = (Arc::new(NodeIdentity::generate()), Signatures::default());
        all.add(&operator, &json!(1), "a1", "b1");
        let stored = Arc::new(serde_json::from_value(json!(all)).unwrap());
        let requests = [(1, "b1"), (2, "b1"), (1, "b2")];
        let wrap = async { requests.map(|(request, to)| Signed::wrap(&json!(request), "a1", to)) };
        let [Some(own), None, None] = signing_as(Signer::Stored(stored), wrap).await else {
            panic!("exactly the first is expected to be signed");
        };
        let keys = [Key(operator.peer_id())].into();
        let opened = Signed::deserialize(&own[NAME]).unwrap().open("a1", "b1", &keys).unwrap();
        assert_eq!(opened, (json!(1), true));
    }

    #[tokio::test]
    async fn a_signature_holds_for_one_request_between_two_hosts_for_a_while() {
        let operator = Arc::new(NodeIdentity::generate());
        let keys = [Key(operator.peer_id())].into();
        assert!(Signed::wrap(&json!(1), "a1", "b1").is_none());
        let wrapped =
            signing(Some(operator.clone()), async { Signed::wrap(&json!(1), "a1", "b1") })
                .await
                .unwrap();
        let signed = || Signed::deserialize(&wrapped[NAME]).unwrap();
        assert_eq!(signed().open("a1", "b1", &keys).unwrap(), (json!(1), true));
        let old = Signed { unix_s: unix_s() - 2 * VALID_FOR_S, ..signed() };
        for (signed, from, to, keys) in [
            (signed(), "a2", "b1", &keys),
            (signed(), "a1", "b2", &keys),
            (signed(), "a1", "b1", &BTreeSet::new()),
            (Signed { request: "2".into(), ..signed() }, "a1", "b1", &keys),
            (Signed { signature: operator.sign(&old.bytes("a1", "b1")), ..old }, "a1", "b1", &keys),
        ] {
            assert!(!signed.open(from, to, keys).unwrap().1);
        }
    }
}
