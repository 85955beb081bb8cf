//! The sections of `shoal --help`.

/// A section of the list of commands.
#[derive(Debug)]
pub struct Group {
    /// The heading, without its colon.
    pub heading: &'static str,
    /// Top-level commands, in the order in which they are listed.
    pub commands: &'static [&'static str],
}

/// All sections. The help lists only the commands that are in one of them.
pub const GROUPS: &[Group] = &[
    Group {
        heading: "Common Commands",
        commands: &[
            "init", "join", "status", "compose", "stack", "service", "node", "run", "exec", "ps",
            "logs", "build",
        ],
    },
    Group {
        heading: "Cluster Commands",
        commands: &[
            "alert", "audit", "backup", "bundle", "config", "deploy", "migrate", "secret", "swarm",
            "token", "upgrade", "volume",
        ],
    },
    Group {
        heading: "Network Commands",
        commands: &[
            "address", "ban", "connect", "flows", "http", "lb", "network", "overlay", "policy",
            "top", "unban",
        ],
    },
    Group {
        heading: "Container Commands",
        commands: &[
            "attach",
            "commit",
            "container",
            "cp",
            "create",
            "diff",
            "export",
            "kill",
            "pause",
            "port",
            "rename",
            "restart",
            "rm",
            "start",
            "stats",
            "stop",
            "unpause",
            "update",
            "wait",
        ],
    },
    Group {
        heading: "Image Commands",
        commands: &[
            "history", "image", "images", "import", "load", "login", "logout", "pull", "push",
            "rmi", "save", "search", "tag",
        ],
    },
    Group {
        heading: "System Commands",
        commands: &[
            "completion",
            "context",
            "daemon",
            "doctor",
            "events",
            "info",
            "inspect",
            "log-level",
            "metrics",
            "support-bundle",
            "system",
            "version",
        ],
    },
];
