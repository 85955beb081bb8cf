use super::*;
use crate::commands::upload::chunks;
use futures_util::stream;

const DOCKERS: &str = r#"{
    "Version": "0.1",
    "Services": {
        "web": {
            "Image": "web@sha256:ab",
            "Args": ["serve"],
            "Env": ["A=1"],
            "Networks": ["default"],
            "Ports": [{ "Port": 80, "Protocol": "tcp" }],
            "User": "www"
        }
    }
}"#;

#[test]
fn a_bundle_of_docker_1_12_becomes_a_stack() {
    let bundle: Bundle = serde_json::from_str(DOCKERS).unwrap();
    let stack = bundle.into_stack().unwrap().typed("shop").unwrap();
    let web = json!(stack.services["web"].spec);
    let container = &web["TaskTemplate"]["ContainerSpec"];
    assert_eq!((&container["Image"], &container["User"]), (&json!("web@sha256:ab"), &json!("www")));
    assert_eq!(web["TaskTemplate"]["Networks"][0]["Target"], "shop_default");
    assert_eq!(web["EndpointSpec"]["Ports"], json!([{ "TargetPort": 80, "Protocol": "tcp" }]));
    assert_eq!(stack.networks["default"].name, "shop_default");
}

#[test]
fn a_service_has_the_fields_of_docker_1_12_too() {
    let bundle: Bundle = serde_json::from_str(DOCKERS).unwrap();
    let stack = bundle.clone().into_stack().unwrap();
    let again = Bundle::new(stack.clone(), BTreeMap::new());
    assert_eq!(again.services, bundle.services);
    assert_eq!(again.into_stack().unwrap(), stack);
}

#[test]
fn an_image_needs_a_digest_or_has_to_be_in_the_file() {
    let image = |image: &str, in_file: &[(&str, &str)]| {
        let mut bundle: Bundle = serde_json::from_str(DOCKERS).unwrap();
        bundle.services.get_mut("web").unwrap().image = image.to_owned();
        bundle.images =
            in_file.iter().map(|(name, id)| ((*name).to_owned(), (*id).to_owned())).collect();
        let stack = bundle.into_stack()?;
        let image = &stack.services["web"]["TaskTemplate"]["ContainerSpec"]["Image"];
        Ok::<_, String>(image.as_str().unwrap().to_owned())
    };
    assert_eq!(image("web:1@sha256:ab", &[]).unwrap(), "web:1@sha256:ab");
    assert_eq!(image("web:1@sha256:ab", &[("web:1", "sha256:cd")]).unwrap(), "web:1");
    assert!(image("web:1", &[]).unwrap_err().contains("has no digest"));
}

#[tokio::test]
async fn images_follow_the_description_in_a_tar() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("shop.dab");
    let bundle: Bundle = serde_json::from_str(DOCKERS).unwrap();
    let images = [Bytes::from_static(b"the "), Bytes::from_static(b"images")];
    let archive = stream::iter(images.map(Ok::<_, io::Error>));
    write(&path, &bundle, Some(archive)).await.unwrap();
    let (read_back, rest) = read(&path).await.unwrap();
    assert_eq!(read_back, bundle);
    let rest: Vec<Bytes> = chunks(rest).map(Result::unwrap).collect().await;
    assert_eq!(rest.concat(), b"the images");

    write(&path, &bundle, None::<stream::Empty<io::Result<Bytes>>>).await.unwrap();
    assert_eq!(read(&path).await.unwrap().0, bundle);
    std::fs::write(&path, "PK").unwrap();
    assert!(read(&path).await.unwrap_err().to_string().contains("is not a bundle"));
}
