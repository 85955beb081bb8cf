//! Checks that the digest in a name leads to an image, through the manifests between them. Pure.
use serde_json::Value;
use sha2::{Digest, Sha256};

/// Most manifests in a proof: nested indexes and the manifest itself.
const MAX_MANIFESTS: usize = 4;

/// The digest of some bytes, as `sha256:…`.
pub(crate) fn digest_of(bytes: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(bytes)))
}

/// Checks `manifests`, a JSON list of texts: the first has `digest`, each contains the digest of
/// the next, and the last one that of the configuration `image`.
pub(crate) fn proves(manifests: &[u8], digest: &str, image: &str) -> bool {
    let Ok(manifests) = serde_json::from_slice::<Vec<String>>(manifests) else { return false };
    if manifests.len() > MAX_MANIFESTS {
        return false;
    }
    let mut named = vec![digest.to_owned()];
    for (index, text) in manifests.iter().enumerate() {
        let Ok(manifest) = serde_json::from_str::<Value>(text) else { return false };
        if !named.contains(&digest_of(text.as_bytes())) {
            return false;
        }
        let last = index + 1 == manifests.len();
        match manifest["manifests"].as_array() {
            Some(entries) if !last => {
                let digests = entries.iter().filter_map(|entry| entry["digest"].as_str());
                named = digests.map(str::to_owned).collect();
            }
            None if last => return manifest["config"]["digest"] == image,
            _ => return false,
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_an_unbroken_chain_counts() {
        let [image, other] = [b"config", b"others"].map(|bytes| digest_of(bytes));
        let manifest = json!({ "config": { "digest": image } }).to_string();
        let of_manifest = digest_of(manifest.as_bytes());
        let entries = json!([{ "digest": other }, { "digest": of_manifest }]);
        let index = json!({ "manifests": entries }).to_string();
        let of_index = digest_of(index.as_bytes());
        let list = |texts: &[&String]| serde_json::to_vec(texts).unwrap();
        let table = [
            (list(&[&manifest]), &of_manifest, &image, true),
            (list(&[&index, &manifest]), &of_index, &image, true),
            (list(&[&index, &manifest]), &of_manifest, &image, false),
            (list(&[&index, &manifest]), &of_index, &other, false),
            (list(&[&manifest]), &of_index, &image, false),
            (list(&[&index]), &of_index, &image, false),
            (list(&[]), &image, &image, false),
            (b"no list".to_vec(), &of_manifest, &image, false),
        ];
        for (manifests, digest, image, expected) in table {
            assert_eq!(proves(&manifests, digest, image), expected, "{digest} {image}");
        }
    }
}
