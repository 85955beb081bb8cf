//! Why a Compose project cannot be taken over.

/// The project is untouched when one of these is returned.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants and their fields")]
pub enum TakeoverError {
    #[error(
        "no node has containers or volumes of the Compose project {project} (projects with \
         containers: {known}). Name it with --take-over=PROJECT"
    )]
    NotFound { project: String, known: String },
    #[error("cannot tell whether {host} has data of the Compose project: {reason}")]
    Unknown { host: String, reason: String },
    #[error(
        "there are several Compose projects to take over: {places}. Let only the right one run, or \
         deploy from its directory on its node"
    )]
    Ambiguous { places: String },
    #[error(
        "the takeover of {project} was interrupted: an admin has to deploy with --take-over={project}"
    )]
    Unfinished { project: String },
    #[error(
        "To keep the stack's data, run `docker compose -p {project} down` on {host}, and deploy \
         without --take-over.\nTo continue with the project's data, run `shoal stack rm \
         --detach=false {stack}`, and repeat this command.\nThe stack {stack} already runs, so it \
         cannot take over the Compose project {project}"
    )]
    StackExists { stack: String, project: String, host: String },
    #[error(
        "To keep the stack's data, remove the project's containers and its volume {volume} on \
         {host}.\nTo continue with the project's data, run `shoal stack rm --detach=false {stack}`. The \
         stack's copy is then set aside.\nThe project has written {volume} since the interrupted \
         takeover: choose, and repeat this command"
    )]
    Diverged { stack: String, volume: String, host: String },
    #[error(
        "the stack {stack} has taken over {project}, and has its current data: deploy under that name"
    )]
    Taken { stack: String, project: String },
    #[error("the one-off container {container} runs on {host}: wait for its end, or stop it")]
    OneOff { container: String, host: String },
    #[error(
        "start Docker on {host}: otherwise the project's containers return with its next start"
    )]
    DockerStopped { host: String },
    #[error(
        "no container shows where {path} is on {host}. Run `docker compose create` there first, or \
         add --leave-data {path} to use this machine's files"
    )]
    PathUnknown { path: String, host: String },
    #[error(
        "the stack would start without data of the project:\n  {mounts}\nMount it in the files, and \
         pass each file that Compose uses with -c. To leave it behind, add {flags}"
    )]
    LeftData { mounts: String, flags: String },
    #[error(
        "volume {volume} already exists in Shoal on {host}. To keep its data, add --leave-data \
         {former}. To replace it with the project's, first run `shoal volume rm {volume}` on {host}"
    )]
    VolumeExists { volume: String, former: String, host: String },
    #[error(
        "the container {container} is not part of the project, and would continue writing {volume} \
         after the stack has copied it. Stop it first"
    )]
    OtherWriter { container: String, volume: String },
    #[error(
        "cannot copy the project's volume {former} to {volume}, because one of them has a driver or \
         options. Give {volume} the data yourself, and add --leave-data {former}"
    )]
    NotCopyable { volume: String, former: String },
}
