//! Images of this node.
mod changes;
mod commit;
mod config;
mod filter;
mod inspect;
mod reference;
pub(super) mod transfer;
mod uploads;
mod usage;

pub(super) use commit::import;
pub(super) use reference::reference;

use super::{
    auth, created,
    methods::{any, get, post},
    ok, progress,
    unneeded::{Unneeded, id_and_names, with_warning},
};
use crate::{
    api_version::ApiVersion,
    context::ApiContext,
    error::{Answer, ApiError},
    events::now,
    filters::Filters,
    limits::{Limits, forbidden},
    params::{self, Params},
    server::ClientConnection,
    times,
};
use axum::{
    Extension, Router,
    body::Body,
    extract::{Path, State},
    http::{HeaderMap, StatusCode, header},
    response::IntoResponse,
};
use filter::ImageFilter;
use serde_json::{Value, json};
use shoal_common::spawn_blocking;
use shoal_images::{Cancel, Export, Image, ImageStore, LoadedImage, Reference, Removed};
use shoal_model::{ERROR_HEADER, Timestamp};
use shoal_model::{api::PausedUpload, binds::FilesImage};
use shoal_registry::{Platform, PushRequest, Pusher};
use shoal_roles::Scope;
use uploads::Uploads;

/// First API version with the filter `reference`. Clients of earlier ones send a name in `filter`.
const HAS_REFERENCE: ApiVersion = ApiVersion(1, 25);
/// First API version whose lists have empty lists of names for an image without any.
const HAS_NO_NONE: ApiVersion = ApiVersion(1, 43);
/// First API version without `VirtualSize`.
const HAS_ONE_SIZE: ApiVersion = ApiVersion(1, 44);
/// First API version in which an image is inspected by its platform.
const INSPECTS_PLATFORM: ApiVersion = ApiVersion(1, 49);
/// First API version whose lists have the number of containers of each image.
const COUNTS_CONTAINERS: ApiVersion = ApiVersion(1, 51);
/// Number of results of a search (Docker's default and maximum).
const SEARCH_LIMIT: usize = 25;
const MAX_SEARCH_LIMIT: usize = 100;

static UPLOADS: Uploads<Vec<LoadedImage>> = Uploads::new();

pub(super) fn routes() -> Router<ApiContext> {
    Router::new()
        .route("/images/json", get(list))
        .route("/images/load", post(load))
        .route("/images/get", get(save_all))
        .route("/images/prune", post(prune))
        .route("/images/search", get(search))
        .route("/commit", post(commit::commit))
        .route("/system/df", get(usage::disk_usage))
        // Image names contain slashes, so [`one`] finds the action after the name.
        .route("/images/{*rest}", any(one))
}

/// Runs a blocking operation on the image store.
pub(super) async fn blocking<R: Send + 'static>(
    ctx: &ApiContext,
    work: impl FnOnce(&ImageStore) -> Result<R, shoal_images::ImageError> + Send + 'static,
) -> Result<R, ApiError> {
    let images = ctx.images.clone();
    Ok(spawn_blocking(move || work(&images)).await??)
}

async fn list(
    State(ctx): State<ApiContext>,
    Extension(version): Extension<ApiVersion>,
    params: Params,
) -> Answer {
    let (images, usage) = match params.flag("shared-size") {
        true => usage::images(&ctx).await.map(|(images, usage)| (images, Some(usage)))?,
        false => (blocking(&ctx, ImageStore::list).await?, None),
    };
    let containers = (version >= COUNTS_CONTAINERS).then(|| ctx.runtime.list());
    let now = now();
    let created = |name: &str| Ok(created_at(&ctx.images.resolve(name)?));
    let mut filter = ImageFilter::parse(params.get("filters"), now, created)?;
    if let Some(name) = params.get("filter").filter(|_| version < HAS_REFERENCE) {
        filter.add_name(name);
    }
    let is_files = |name: &String| FilesImage::parse(name).is_some();
    let shown = |image: &Image| {
        // Nobody runs a project's files, so they are listed like Docker's intermediate images.
        if image.repo_tags.iter().any(is_files) && !params.flag("all") {
            return None;
        }
        let created = created_at(image);
        let [tags, digests] = filter.names(image, created)?;
        let mut shown = summary(image, version);
        shown["RepoTags"] = json!(tags);
        shown["RepoDigests"] = json!(digests);
        if let Some(parent) = inspect::parent(image)
            && images.iter().any(|other| other.id == parent)
        {
            shown["ParentId"] = parent.into();
        }
        if version < HAS_NO_NONE && tags.is_empty() && digests.is_empty() {
            shown["RepoTags"] = json!(["<none>:<none>"]);
            shown["RepoDigests"] = json!(["<none>@<none>"]);
        }
        if let Some(containers) = &containers {
            shown["Containers"] = usage::users(image, containers).into();
        }
        if let Some(usage) = &usage {
            shown["SharedSize"] = usage.shared(image).into();
        }
        Some((created, shown))
    };
    let mut out: Vec<(Timestamp, Value)> = images.iter().filter_map(shown).collect();
    out.sort_by_key(|(created, _)| std::cmp::Reverse(*created));
    Ok(ok(out.into_iter().map(|(_, image)| image).collect()))
}

fn summary(image: &Image, version: ApiVersion) -> Value {
    let mut shown = json!({
        "Id": image.id,
        "ParentId": "",
        "RepoTags": image.repo_tags,
        "RepoDigests": image.repo_digests,
        "Created": created_at(image).0.div_euclid(1_000_000_000),
        "Size": image.size,
        "SharedSize": -1,
        "Labels": image.config_json["config"]["Labels"],
        "Containers": -1,
    });
    if version < HAS_ONE_SIZE {
        shown["VirtualSize"] = image.size.into();
    }
    shown
}

/// Creation time; the epoch if the image has none.
fn created_at(image: &Image) -> Timestamp {
    image.created.as_deref().and_then(times::parse).unwrap_or_default()
}

async fn load(
    State(ctx): State<ApiContext>,
    limits: Limits,
    client: Option<Extension<ClientConnection>>,
    params: Params,
    headers: HeaderMap,
    body: Body,
) -> Answer {
    if params.get("platform").is_some() {
        drop(params::buffer(body).await);
        return Err(ApiError::unsupported("loading one platform of an image (platform) is"));
    }
    let upload_id = uploads::id(&headers)?;
    if let Some(id) = upload_id.filter(|_| params.flag("pause")) {
        return Ok(ok(json!(PausedUpload { received: UPLOADS.pause(id).await })));
    }
    let images = ctx.images.clone();
    let admit = move |name: &Reference| {
        let Some(permit) = &limits.0 else { return Ok(()) };
        let verdict = ctx.read(|state| Scope::new(state, permit).check_image_name(name));
        verdict.map_err(|error| error.message)?.map_err(|why| forbidden(permit, why).message)
    };
    let work = move |archive, cancel: &Cancel| images.load_admitted(archive, cancel, &admit);
    let loaded = match (upload_id, params.number("from")?) {
        (Some(id), Some(from)) => UPLOADS.resume(id, from, body).await,
        (Some(id), None) => UPLOADS.begin(id, body, work).await,
        (None, _) => transfer::receive(body, client, work).await,
    };
    let loaded = match loaded {
        Ok(loaded) => loaded,
        Err(refusal) if refusal.status == StatusCode::FORBIDDEN => return Err(refusal),
        // As in Docker, the status is 200 and the message says why. Clients look for it there.
        Err(error) => {
            let code = [(ERROR_HEADER, error.code.as_str())];
            return Ok((code, progress::lines(&[progress::failure(&error)])).into_response());
        }
    };
    let mut lines = Vec::new();
    for image in loaded {
        let mut put = |text: String| lines.push(json!({ "stream": text }));
        if image.repo_tags.is_empty() {
            put(format!("Loaded image ID: {}\n", image.id));
        }
        for tag in &image.repo_tags {
            put(format!("Loaded image: {tag}\n"));
        }
    }
    Ok(progress::lines(&lines))
}

async fn save_all(State(ctx): State<ApiContext>, params: Params) -> Answer {
    save(&ctx, params.all("names").map(str::to_owned).collect(), &params).await
}

/// Sends images as an archive. An error after its beginning ends the connection.
async fn save(ctx: &ApiContext, names: Vec<String>, params: &Params) -> Answer {
    if names.is_empty() {
        return Err(ApiError::bad("no images to save: specify them in the names parameter"));
    }
    let platforms = platforms(params, "platform")?;
    for name in &names {
        check_platforms(ctx, name, &platforms).await?;
    }
    let images = ctx.images.clone();
    let export = spawn_blocking(move || Export::new(images, &names)).await??;
    let archive = Body::from_stream(transfer::send(move |out| export.write(out)));
    Ok((StatusCode::OK, [(header::CONTENT_TYPE, "application/x-tar")], archive).into_response())
}

async fn one(
    State(ctx): State<ApiContext>,
    Extension(version): Extension<ApiVersion>,
    Path(rest): Path<String>,
    method: axum::http::Method,
    params: Params,
    headers: HeaderMap,
) -> Answer {
    match (method.as_str(), rest.rsplit_once('/')) {
        ("GET" | "HEAD", Some((name, "json"))) => {
            if version >= INSPECTS_PLATFORM {
                check_platforms(&ctx, name, &platforms(&params, "platform")?).await?;
            }
            inspect::inspect(&ctx, name, version).await
        }
        ("GET" | "HEAD", Some((name, "history"))) => {
            check_platforms(&ctx, name, &platforms(&params, "platform")?).await?;
            history(&ctx, name).await
        }
        ("POST", Some((name, "tag"))) => tag(&ctx, name, &params).await,
        ("GET", Some((name, "get"))) => save(&ctx, vec![name.to_owned()], &params).await,
        ("POST", Some((name, "push"))) => push(&ctx, name, &params, &headers).await,
        ("DELETE", _) => remove(&ctx, rest, &params).await,
        _ => Err(ApiError::no_such_route()),
    }
}

async fn history(ctx: &ApiContext, name: &str) -> Answer {
    let name = name.to_owned();
    let find = move |images: &ImageStore| {
        let image = images.resolve(&name)?;
        let sizes = images.layer_sizes(&image)?;
        Ok((image, sizes))
    };
    let (image, sizes) = blocking(ctx, find).await?;
    let mut sizes = sizes.into_iter();
    let mut steps: Vec<Value> = Vec::new();
    for step in image.config_json["history"].as_array().into_iter().flatten() {
        // Steps without a layer changed only the configuration.
        let size = match step["empty_layer"].as_bool() {
            Some(true) => 0,
            _ => sizes.next().unwrap_or_default(),
        };
        let created = step["created"].as_str().and_then(times::parse);
        steps.push(json!({
            "Id": "<missing>",
            "Created": created.map_or(0, |t| t.0.div_euclid(1_000_000_000)),
            "CreatedBy": step["created_by"].as_str().unwrap_or_default(),
            "Tags": null,
            "Size": size,
            "Comment": step["comment"].as_str().unwrap_or_default(),
        }));
    }
    steps.reverse();
    if let Some(top) = steps.first_mut() {
        top["Id"] = image.id.clone().into();
        top["Tags"] = json!(image.repo_tags);
    }
    Ok(ok(steps.into()))
}

async fn tag(ctx: &ApiContext, name: &str, params: &Params) -> Answer {
    let name = name.to_owned();
    let repo = params.get("repo").unwrap_or_default().to_owned();
    let reference = match params.get("tag") {
        Some(tag) => format!("{repo}:{tag}"),
        None => repo,
    };
    blocking(ctx, move |images| images.tag(&name, &reference)).await?;
    Ok(created(Value::Null))
}

async fn remove(ctx: &ApiContext, name: String, params: &Params) -> Answer {
    if name.trim().is_empty() {
        return Err(ApiError::bad("image name cannot be blank"));
    }
    check_platforms(ctx, &name, &platforms(params, "platforms")?).await?;
    let force = params.flag("force");
    let removed = blocking(ctx, move |images| images.remove(&name, force)).await?;
    Ok(ok(removed.into_iter().map(change).collect()))
}

fn change(removed: Removed) -> Value {
    match removed {
        Removed::Untagged(name) => json!({ "Untagged": name }),
        Removed::Deleted(id) => json!({ "Deleted": id }),
    }
}

/// Removes images and tags that no container or service uses: by default only images without a tag.
async fn prune(State(ctx): State<ApiContext>, params: Params) -> Answer {
    let filter = ImageFilter::parse_prune(params.get("filters"), now())?;
    let selected = move |image: &Image| filter.names(image, created_at(image)).is_some();
    let mut candidates = blocking(&ctx, ImageStore::list).await?;
    candidates.retain(selected);
    let Unneeded { names, warning } = Unneeded::among_images(&ctx, &candidates).await;
    let is_needed = move |name: &&String| !names.images.contains(*name);
    let mut wanted =
        Vec::from_iter(candidates.iter().flat_map(id_and_names).filter(&is_needed).cloned());
    for container in ctx.runtime.list() {
        wanted.push(container.image);
        wanted.extend(container.mounts.into_iter().filter(|m| m.kind == "image").map(|m| m.name));
    }
    let (tags, pruned) = blocking(&ctx, move |images| {
        // The leader was not asked about a name that an image has got since.
        let is_unchanged = |image: &Image| {
            candidates
                .iter()
                .any(|asked| asked.id == image.id && asked.repo_tags == image.repo_tags)
        };
        let tags = images.prune_tags(is_unchanged, &wanted)?;
        Ok((tags, images.prune(|image| !id_and_names(image).any(|name| is_needed(&name)))?))
    })
    .await?;
    let removed: Vec<Value> = tags.into_iter().chain(pruned.removed).map(change).collect();
    let removed = (!removed.is_empty()).then_some(removed);
    let response = json!({ "ImagesDeleted": removed, "SpaceReclaimed": pruned.reclaimed });
    Ok(ok(with_warning(response, warning)))
}

/// Pushes an image, or without a tag all images of its repository.
async fn push(ctx: &ApiContext, name: &str, params: &Params, headers: &HeaderMap) -> Answer {
    check_platforms(ctx, name, &platforms(params, "platform")?).await?;
    let image = reference(name, params.get("tag"))?;
    let request = PushRequest { image, credentials: auth::of_request(headers) };
    let pusher = Pusher::new(ctx.puller.registries().clone(), ctx.images.clone());
    progress::stream(|reporter| async move {
        let pushed = pusher.push(&request, &|step| reporter.report(step)).await?;
        let results = pushed.iter().map(|image| {
            let result = json!({ "Tag": image.tag, "Digest": image.digest, "Size": image.size });
            json!({ "progressDetail": {}, "aux": result })
        });
        Ok::<Vec<Value>, ApiError>(results.collect())
    })
    .await
}

/// Searches Docker Hub, or the registry that the term begins with.
async fn search(State(ctx): State<ApiContext>, params: Params, headers: HeaderMap) -> Answer {
    let filters = ["is-automated", "is-official", "stars"];
    let filters = Filters::parse(params.get("filters"), &filters)?;
    let limit = match params.number::<usize>("limit")? {
        None | Some(0) => SEARCH_LIMIT,
        Some(limit) if limit <= MAX_SEARCH_LIMIT => limit,
        Some(limit) => {
            let text = format!("limit {limit} is outside the range of [1, {MAX_SEARCH_LIMIT}]");
            return Err(ApiError::bad(text));
        }
    };
    let official = filters.flag("is-official")?;
    let mut stars = 0;
    for value in filters.values("stars") {
        let bad = |_| ApiError::bad(format!("invalid filter 'stars={value}'"));
        stars = stars.max(value.parse::<i64>().map_err(bad)?);
    }
    // Docker Hub does not build images automatically any more.
    if filters.flag("is-automated")? == Some(true) {
        return Ok(ok(json!([])));
    }
    let term = params.get("term").unwrap_or_default();
    let credentials = auth::of_request(&headers);
    let mut found = ctx.puller.registries().search(term, limit, &credentials).await?;
    found.retain(|one| official.is_none_or(|o| o == one.official) && one.stars >= stars);
    let shown = found.into_iter().map(|one| {
        json!({
            "name": one.name,
            "description": one.description,
            "star_count": one.stars,
            "is_official": one.official,
            "is_automated": false,
        })
    });
    Ok(ok(shown.collect()))
}

/// Refuses other platforms than the image's: an image is stored for one platform. Removing this
/// platform removes the image.
async fn check_platforms(
    ctx: &ApiContext,
    name: &str,
    wanted: &[Platform],
) -> Result<(), ApiError> {
    if wanted.is_empty() {
        return Ok(());
    }
    let reference = name.to_owned();
    let image = blocking(ctx, move |images| images.resolve(&reference)).await?;
    let stored = Platform::of_image(&image.config_json);
    match wanted.iter().find(|platform| **platform != stored) {
        Some(other) => {
            let text = format!(
                "image with reference {name} was found but its platform ({stored}) does not match the specified platform ({other})"
            );
            Err(ApiError::not_found(text))
        }
        None => Ok(()),
    }
}

fn platforms(params: &Params, key: &str) -> Result<Vec<Platform>, ApiError> {
    params.all(key).filter(|text| !text.is_empty()).map(platform).collect()
}

/// Reads a platform as clients send it: `{"os":"linux","architecture":"amd64"}`.
fn platform(text: &str) -> Result<Platform, ApiError> {
    let bad = |reason: &str| ApiError::bad(format!("invalid platform {text:?}: {reason}"));
    let platform: Value = serde_json::from_str(text).map_err(|e| bad(&e.to_string()))?;
    let given = |key: &str| platform[key].as_str().is_some_and(|word| !word.is_empty());
    if !given("os") || !given("architecture") {
        return Err(bad("both os and architecture must be provided"));
    }
    Ok(Platform::of_image(&platform))
}
