//! `commit`.
use super::Parsed;
use crate::{
    args::Commit,
    client::Client,
    error::{CliError, CliResult},
    reference::ImageName,
    text::{at, escape},
};
use serde_json::Value;

pub(crate) async fn run(client: &Client, commit: Commit) -> CliResult<()> {
    let created: Value = client.ask(&path(&commit).map_err(CliError::usage)?).await?;
    println!("{}", at(&created, "/Id"));
    Ok(())
}

/// The request has all of its parameters in its path.
fn path(commit: &Commit) -> Parsed<String> {
    let name = commit.reference.as_deref().filter(|name| !name.is_empty());
    let (repository, tag) = name.map(ImageName::to_create).transpose()?.unwrap_or_default();
    let mut parameters = vec![
        ("container", commit.container.as_str()),
        ("repo", repository.as_str()),
        ("tag", tag.as_str()),
        ("comment", commit.message.as_str()),
        ("author", commit.author.as_str()),
    ];
    parameters.extend(commit.change.iter().map(|change| ("changes", change.as_str())));
    if !commit.pause {
        parameters.push(("pause", "0"));
    }
    let parameters = parameters.iter().map(|(key, value)| format!("{key}={}", escape(value)));
    Ok(format!("/commit?{}", parameters.collect::<Vec<_>>().join("&")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_without_a_name_has_no_repository() {
        let mut commit = Commit {
            container: "web".to_owned(),
            reference: None,
            author: "me".to_owned(),
            change: vec!["CMD x".to_owned()],
            message: String::new(),
            pause: true,
        };
        let expected = "/commit?container=web&repo=&tag=&comment=&author=me&changes=CMD%20x";
        assert_eq!(path(&commit).unwrap(), expected);
        commit.reference = Some("r".to_owned());
        commit.pause = false;
        let named = path(&commit).unwrap();
        assert!(named.contains("repo=docker.io%2Flibrary%2Fr&tag=latest&"), "{named}");
        assert!(named.ends_with("&pause=0"), "{named}");
    }
}
