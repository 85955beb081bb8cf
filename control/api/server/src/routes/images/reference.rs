//! The name of an image that is pulled or pushed.
use crate::error::ApiError;
use shoal_images::Reference;

/// `name` with the `tag` parameter, which may be a digest. Without a tag the whole repository is
/// meant: clients that want `latest` send it.
pub(in crate::routes) fn reference(name: &str, tag: Option<&str>) -> Result<Reference, ApiError> {
    let name = Reference::parse_untagged(name.trim_end_matches(':'))?;
    let repository = &name.repository;
    Ok(match tag.filter(|tag| !tag.is_empty()) {
        None => name,
        Some(digest) if digest.starts_with("sha256:") => {
            Reference::parse(&format!("{repository}@{digest}"))?
        }
        Some(tag) => Reference::parse(&format!("{repository}:{tag}"))?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_and_digests_come_with_the_name_or_beside_it() {
        let digest = format!("sha256:{}", "a".repeat(64));
        let read = |name, tag| reference(name, tag).unwrap().familiar();
        assert_eq!(read("web", Some("1")), "web:1");
        assert_eq!(read("web:2", None), "web:2");
        assert_eq!(
            (read("web:", None), read("r:5000/web", Some(""))),
            ("web".into(), "r:5000/web".into())
        );
        assert_eq!(read("r:5000/web", Some("latest")), "r:5000/web:latest");
        assert_eq!(read("r:5000/web", Some(&digest)), format!("r:5000/web@{digest}"));
    }
}
