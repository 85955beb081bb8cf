//! `compose config`.
use super::{Target, files};
use crate::{
    args::ComposeConfig,
    demux::Origin,
    error::{CliError, CliResult},
    output::put,
};
use std::{collections::BTreeSet, fs};

pub(super) fn run(target: Target<'_>, args: &ComposeConfig) -> CliResult<()> {
    let project = target.project.ok_or_else(files::missing)?;
    let names: BTreeSet<String> = if args.services {
        project.services().into_iter().collect()
    } else if args.volumes {
        project.declared_volumes(&target.name)?.into_keys().collect()
    } else if args.profiles {
        project.profiles.values().flatten().cloned().collect()
    } else if args.images {
        project.services().iter().map(|service| project.local_image(service)).collect()
    } else {
        // In quotes, since a name may look like a number.
        let yaml = format!("name: {:?}\n{}", target.name, project.into_yaml_with_builds()?);
        return match &args.output {
            Some(path) => fs::write(path, yaml)
                .map_err(|error| CliError::io(format!("write {}", path.display()), error)),
            None if args.quiet => Ok(()),
            None => put(Origin::Out, yaml.as_bytes()),
        };
    };
    names.iter().for_each(|name| println!("{name}"));
    Ok(())
}
