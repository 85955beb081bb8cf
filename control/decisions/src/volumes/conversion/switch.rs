//! Rewrites a service's mounts, so that its containers see the same files in the new volume.
use shoal_labels::SEED;
use shoal_model::{
    Service,
    binds::{NO_SEED, is_system_path, mounts_of},
    data::{AnonymousOwner, Conversion, DataId},
    docker::{Mount, MountType, ServiceSpec, TaskSpec},
    stack_in,
};
use std::path::{Path, PathBuf};

const STACK: &str = "com.docker.stack.namespace";

/// Whether a container with this template gets the source through one of its mounts.
pub(super) fn mounts_source(template: &TaskSpec, conversion: &Conversion) -> bool {
    let mounts = mounts_of(template);
    mounts.iter().any(|mount| {
        part_of(mount, &conversion.source).is_some()
            || place_below(mount, mounts, &conversion.source).is_some()
    })
}

/// Whether it gets the source as an anonymous volume, which only its image may declare.
pub(super) fn gets_anonymous(
    service: &Service,
    template: &TaskSpec,
    conversion: &Conversion,
) -> bool {
    conversion.target.as_ref().is_some_and(|target| {
        let is_named = |mount: &Mount| is_at(mount, target) && DataId::of_mount(mount).is_some();
        AnonymousOwner::kept_by(service) == AnonymousOwner::of_data(&conversion.source)
            && !mounts_of(template).iter().any(is_named)
    })
}

/// The service's specification with the volume in the place of the source.
pub(super) fn specification(service: &Service, conversion: &Conversion) -> ServiceSpec {
    let mut spec = service.spec.clone();
    let Some(template) = &mut spec.task_template else { return spec };
    let stack = stack_in(service.spec.labels.as_ref());
    let present = mounts_of(template);
    let anonymous = if gets_anonymous(service, template, conversion) {
        conversion.target.as_ref()
    } else {
        None
    };
    let whole = |mount: &Mount| switched(mount, Path::new(""), conversion, stack);
    let whole_at = |target: String| whole(&Mount { target: Some(target), ..Mount::default() });
    let mut mounts = Vec::new();
    for mount in present {
        if let Some(part) = part_of(mount, &conversion.source) {
            mounts.push(switched(mount, &part, conversion, stack));
        } else if anonymous.is_some_and(|target| is_at(mount, target)) {
            mounts.push(whole(mount));
        } else {
            mounts.push(mount.clone());
            mounts.extend(place_below(mount, present, &conversion.source).map(whole_at));
        }
    }
    let undeclared = anonymous.filter(|target| !present.iter().any(|mount| is_at(mount, target)));
    mounts.extend(undeclared.cloned().map(whole_at));
    template.container_spec.get_or_insert_default().mounts = Some(mounts);
    spec
}

/// The part of the source's files that a mount shows. It is empty for all of them.
fn part_of(mount: &Mount, source: &DataId) -> Option<PathBuf> {
    let data = DataId::of_mount(mount).filter(|data| source.contains(data))?;
    if let DataId::HostPath(path) = &data {
        return Path::new(path).strip_prefix(source.as_str()).ok().map(Path::to_owned);
    }
    let subpath = mount.volume_options.as_ref().and_then(|options| options.subpath.as_deref());
    let subpath = Path::new(subpath.unwrap_or(""));
    Some(subpath.strip_prefix(source.content_directory()).unwrap_or(subpath).to_owned())
}

/// Where a container can write the source through a mount of its parent directory.
fn place_below(mount: &Mount, all: &[Mount], source: &DataId) -> Option<String> {
    let DataId::HostPath(parent) = DataId::of_mount(mount)? else { return None };
    if mount.read_only == Some(true) || is_system_path(&parent) {
        return None;
    }
    let below = Path::new(source.host_path()?).strip_prefix(parent).ok()?;
    let place = Path::new(mount.target.as_ref()?).join(below).to_str()?.to_owned();
    (!all.iter().any(|other| is_at(other, &place))).then_some(place)
}

fn is_at(mount: &Mount, target: &str) -> bool {
    mount.target.as_deref().map(Path::new) == Some(Path::new(target))
}

/// The mount is what a stack file would give, so that the next deployment replaces no task.
fn switched(mount: &Mount, part: &Path, conversion: &Conversion, stack: Option<&str>) -> Mount {
    let Conversion { source, volume, .. } = conversion;
    let mut options = mount.volume_options.clone().unwrap_or_default();
    let subpath = PathBuf::from_iter(Path::new(volume.content_directory()).iter().chain(part));
    options.subpath = subpath.to_str().filter(|path| !path.is_empty()).map(str::to_owned);
    let labels = options.labels.get_or_insert_default();
    labels.extend(stack.map(|stack| (STACK.to_owned(), stack.to_owned())));
    if matches!(volume, DataId::ProjectFiles(_)) {
        labels.entry(SEED.to_owned()).or_insert_with(|| NO_SEED.to_owned());
        options.no_copy = Some(true);
    } else if matches!(source, DataId::ProjectFiles(_)) {
        labels.remove(SEED);
        options.no_copy = None;
    }
    Mount {
        typ: Some(MountType::VOLUME),
        source: Some(volume.to_string()),
        target: mount.target.clone(),
        read_only: mount.read_only,
        volume_options: Some(options),
        ..Mount::default()
    }
}
