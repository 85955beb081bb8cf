//! Filters for lists of images. Pure.
use crate::{error::ApiError, filters::Filters, times};
use fast_glob::glob_match;
use shoal_images::{Image, Reference};
use shoal_model::Timestamp;

const FILTERS: [&str; 7] = ["reference", "dangling", "label", "label!", "before", "since", "until"];
const PRUNE_FILTERS: [&str; 4] = ["dangling", "label", "label!", "until"];

/// Parsed filters.
pub(super) struct ImageFilter {
    filters: Filters,
    dangling: Option<bool>,
    /// Selects images created after this.
    after: Option<Timestamp>,
    /// Selects images created before this.
    before: Option<Timestamp>,
}

impl ImageFilter {
    /// Parses the `filters` parameter. `created` returns the creation time of an image.
    pub(super) fn parse(
        text: Option<&str>,
        now: Timestamp,
        created: impl Fn(&str) -> Result<Timestamp, ApiError>,
    ) -> Result<ImageFilter, ApiError> {
        let filters = Filters::parse(text, &FILTERS)?;
        if let Some(bad) =
            filters.values("reference").find(|p| fast_glob::validate(glob(p)).is_err())
        {
            return Err(ApiError::bad(format!(
                "invalid filter 'reference={bad}': syntax error in pattern"
            )));
        }
        let dangling = filters.flag("dangling")?;
        ImageFilter::new(filters, dangling, now, created)
    }

    /// Parses the `filters` parameter of a prune, which by default selects images without a tag.
    pub(super) fn parse_prune(text: Option<&str>, now: Timestamp) -> Result<ImageFilter, ApiError> {
        let filters = Filters::parse(text, &PRUNE_FILTERS)?;
        let dangling = filters.flag("dangling")?.unwrap_or(true).then_some(true);
        ImageFilter::new(filters, dangling, now, |_| Ok(Timestamp(0)))
    }

    fn new(
        filters: Filters,
        dangling: Option<bool>,
        now: Timestamp,
        created: impl Fn(&str) -> Result<Timestamp, ApiError>,
    ) -> Result<ImageFilter, ApiError> {
        let times = |key| filters.values(key).map(&created).collect::<Result<Vec<Timestamp>, _>>();
        let after = times("since")?.into_iter().max();
        let mut before = times("before")?;
        for value in filters.values("until") {
            let until = times::parse_before(value, now);
            let bad = || ApiError::bad(format!("invalid filter 'until={value}': not a time"));
            before.push(until.ok_or_else(bad)?);
        }
        Ok(ImageFilter { filters, dangling, after, before: before.into_iter().min() })
    }

    /// Selects images by this pattern of a name, unless the filters do it already.
    pub(super) fn add_name(&mut self, pattern: &str) {
        if !self.filters.has("reference") {
            self.filters.add("reference", pattern);
        }
    }

    /// The names with tags, and those with digests, under which an image is listed; `None` if it
    /// does not match. `created` is its creation time.
    pub(super) fn names<'i>(
        &self,
        image: &'i Image,
        created: Timestamp,
    ) -> Option<[Vec<&'i String>; 2]> {
        let labels = &image.config_json["config"]["Labels"];
        let label = |name: &str| labels[name].as_str();
        let selected = self.dangling.is_none_or(|dangling| dangling == image.repo_tags.is_empty())
            && self.after.is_none_or(|after| created > after)
            && self.before.is_none_or(|before| image.created.is_some() && created < before)
            && self.filters.labels("label", label)
            && !self.filters.any_label("label!", label);
        let listed =
            |name: &&String| self.filters.any("reference", |pattern| matches(pattern, name));
        let names = [&image.repo_tags, &image.repo_digests]
            .map(|names| names.iter().filter(listed).collect::<Vec<_>>());
        let is_named = names.iter().any(|names| !names.is_empty());
        (selected && (is_named || !self.filters.has("reference"))).then_some(names)
    }
}

/// Whether a pattern matches a name, in its short or full form, with or without its tag or digest.
fn matches(pattern: &str, name: &str) -> bool {
    let glob = glob(pattern);
    let full = Reference::parse(name).map(|reference| reference.to_string()).unwrap_or_default();
    [name, full.as_str()].into_iter().any(|name| {
        let parts = name.split_once('@').or_else(|| name.rsplit_once(':'));
        let bare = parts.map_or(name, |(bare, _)| bare);
        glob_match(&glob, name) || glob_match(&glob, bare)
    })
}

/// Rewrites a pattern of Go's `path.Match` without what only `fast_glob` has: `**`, braces, `!` and
/// escapes such as `\n`.
fn glob(pattern: &str) -> String {
    let mut glob = String::new();
    for c in pattern.chars() {
        match c {
            '*' if glob.ends_with('*') => {}
            // No name has any of these, and a range that ends in one includes the same characters.
            '{' | '}' => glob.push('~'),
            '!' => glob.push(' '),
            c => {
                if c.is_ascii_alphabetic() && glob.ends_with('\\') {
                    glob.pop();
                }
                glob.push(c);
            }
        }
    }
    glob
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn image(name: &str, labels: Value) -> Image {
        Image {
            id: format!("sha256:{name}"),
            repo_tags: vec![format!("{name}:latest")],
            repo_digests: Vec::new(),
            size: 0,
            created: Some(String::new()),
            last_tagged: None,
            config: Default::default(),
            config_json: json!({ "config": { "Labels": labels } }),
            layers: Vec::new(),
        }
    }

    #[test]
    fn images_are_selected_by_age_and_labels() {
        let created = |name: &str| match name {
            // Within one second.
            "old" => Ok(Timestamp(100_100_000_000)),
            "new" => Ok(Timestamp(100_200_000_000)),
            _ => Err(ApiError::not_found(format!("No such image: {name}"))),
        };
        let images = [
            ("old", image("old", json!({ "stage": "live" }))),
            ("new", image("new", json!({ "stage": "test", "team": "" }))),
        ];
        let found = |filters: Value| {
            let text = filters.to_string();
            let filter = ImageFilter::parse(Some(&text), Timestamp(0), created).unwrap();
            let shown = images
                .iter()
                .filter(|(name, image)| filter.names(image, created(name).unwrap()).is_some());
            shown.map(|(name, _)| *name).collect::<Vec<_>>()
        };
        for (key, values, expected) in [
            ("before", &["new"][..], &["old"][..]),
            ("since", &["old"], &["new"]),
            ("until", &["100.15"], &["old"]),
            ("label", &["stage"], &["old", "new"]),
            ("label", &["stage=test", "team"], &["new"]),
            ("label!", &["team"], &["old"]),
            ("label!", &["stage=live"], &["new"]),
            // Each of these labels excludes.
            ("label!", &["stage=live", "team"], &[]),
        ] {
            assert_eq!(found(json!({ key: values })), expected, "{key}={values:?}");
        }
        let missing = r#"{"since":["missing"]}"#;
        let refusal = ImageFilter::parse(Some(missing), Timestamp(0), created).err().unwrap();
        assert_eq!(refusal.status.as_u16(), 404);
    }

    #[test]
    fn a_prune_spares_images_with_a_tag_and_those_without_a_date() {
        let tagged = image("web", Value::Null);
        let bare = Image { repo_tags: Vec::new(), ..tagged.clone() };
        let undated = Image { created: None, ..bare.clone() };
        let selected = |filters: Value| {
            let filter = ImageFilter::parse_prune(Some(&filters.to_string()), Timestamp(0));
            let filter = filter.unwrap();
            let created = Timestamp(100_000_000_000);
            [&tagged, &bare, &undated].map(|image| filter.names(image, created).is_some())
        };
        assert_eq!(selected(json!({})), [false, true, true]);
        assert_eq!(selected(json!({ "dangling": ["false"] })), [true, true, true]);
        assert_eq!(selected(json!({ "until": ["150"] })), [false, true, false]);
        assert!(ImageFilter::parse_prune(Some(r#"{"since":["x"]}"#), Timestamp(0)).is_err());
    }

    #[test]
    fn an_image_is_listed_only_under_the_names_that_match() {
        let digest = |name: &str| format!("{name}@sha256:{}", "ab".repeat(32));
        let both = Image {
            repo_tags: vec!["web:1".to_owned(), "other:1".to_owned()],
            repo_digests: vec![digest("web"), digest("other")],
            ..image("web", Value::Null)
        };
        let by_digest = Image { repo_tags: Vec::new(), ..both.clone() };
        let unnamed = image("none", Value::Null);
        let filter = json!({ "reference": ["web"] }).to_string();
        let filter = ImageFilter::parse(Some(&filter), Timestamp(0), |_| Ok(Timestamp(0))).unwrap();
        let names = |image| filter.names(image, Timestamp(0));
        assert_eq!(names(&both), Some([vec![&"web:1".to_owned()], vec![&digest("web")]]));
        assert_eq!(names(&by_digest), Some([vec![], vec![&digest("web")]]));
        assert_eq!(names(&unnamed), None);
    }

    #[test]
    fn patterns_of_names_work_as_docker_s() {
        assert!(matches("busybox", "busybox:latest"));
        assert!(matches("busybox:latest", "busybox:latest"));
        assert!(matches("docker.io/library/busybox", "busybox:latest"));
        assert!(matches("busy*", "busybox:1"));
        assert!(matches("*:1", "busybox:1"));
        assert!(matches("a/?", "a/b:1"));
        assert!(!matches("busybox:2", "busybox:1"));
        assert!(!matches("*", "a/b:1"));
        assert!(!matches("box", "busybox:1"));
    }

    #[test]
    fn patterns_have_the_syntax_of_go_and_no_more() {
        for pattern in ["web:[0-9]", "web:[^2]", "web:[!1]", "w**", r"\we\b", "[a-{]eb"] {
            assert!(matches(pattern, "web:1"), "{pattern}");
        }
        for pattern in ["web:[^1]", "web:[!2]", "!db", "{web,db}", "**/web", r"web\*"] {
            assert!(!matches(pattern, "web:1"), "{pattern}");
        }
        let open = r#"{"reference":["web:[1"]}"#;
        let refusal = ImageFilter::parse(Some(open), Timestamp(0), |_| Ok(Timestamp(0))).err();
        assert_eq!(refusal.unwrap().status.as_u16(), 400);
    }

    /// Trying every length for every star would take more than 10^50 steps.
    #[test]
    fn a_pattern_with_many_stars_is_quick() {
        let (stars, name) = ("*a".repeat(100), "a".repeat(200));
        assert!(matches(&stars, &format!("{name}:1")));
        assert!(!matches(&format!("{stars}*b"), &format!("{name}:1")));
        assert!(!matches(&format!("{stars}*b"), &format!("{name}/b:1")));
    }
}
