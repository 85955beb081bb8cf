//! Labels whose value is one of several words, each as an enum. The table lists the same words.
use crate::{
    ANONYMOUS, BINDS, CONTAINER_FILES, FAILOVER, InvalidValue, LabelMap, REBALANCE,
    SCHEDULE_OVERLAP, VOLUME_COPIES, WATCH, word,
};

macro_rules! choices {
    ($(
        $(#[$doc:meta])*
        $name:ident for $label:ident { $($(#[$variant_doc:meta])* $variant:ident = $word:literal,)* }
    )*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum $name {
            $($(#[$variant_doc])* $variant,)*
        }

        impl $name {
            pub(crate) const WORDS: &[&str] = &[$($word),*];

            /// Parses the label's value.
            ///
            /// # Errors
            /// If it is none of the words.
            pub fn parse(value: &str) -> Result<$name, InvalidValue> {
                match word(value).as_str() {
                    $($word => Ok($name::$variant),)*
                    _ => Err(InvalidValue::new($label, value)),
                }
            }

            /// Reads the label of an object that may not have it.
            ///
            /// # Errors
            /// If its value is none of the words.
            pub fn read(labels: &impl LabelMap) -> Result<Option<$name>, InvalidValue> {
                labels.value($label).map($name::parse).transpose()
            }

            /// The label's value.
            pub fn as_str(self) -> &'static str {
                match self {
                    $($name::$variant => $word,)*
                }
            }

            /// Whether the object has the label with this value.
            pub fn is_in(self, labels: &impl LabelMap) -> bool {
                $name::read(labels) == Ok(Some(self))
            }
        }
    )*};
}

choices! {
    /// Which connections are recorded instead of rejected.
    Watch for WATCH {
        /// Incoming and outgoing connections.
        All = "true",
        /// Connections that leave the cluster.
        Egress = "egress",
        /// No connections.
        Off = "false",
    }

    /// How soon the tasks of a silent node are replaced.
    Failover for FAILOVER {
        /// As soon as the node is down.
        Fast = "fast",
        /// After the normal grace period.
        Default = "default",
    }

    /// Whether running tasks move to emptier nodes.
    Rebalance for REBALANCE {
        /// Whenever tasks are spread unevenly.
        Always = "true",
        /// Until tasks are spread evenly.
        Once = "once",
        /// Never.
        Off = "false",
    }

    /// What happens when a run is due and the last one has not ended.
    Overlap for SCHEDULE_OVERLAP {
        /// The new run is left out.
        Skip = "skip",
        /// The last run is stopped.
        Replace = "replace",
        /// Both run.
        Allow = "allow",
    }

    /// Whether a single replica stays with its writable host paths.
    Binds for BINDS {
        /// The task stays on the node with the paths.
        Keep = "keep",
        /// The task can run on any node.
        Free = "free",
    }

    /// Which anonymous volumes a new task gets.
    Anonymous for ANONYMOUS {
        /// The previous task's volumes.
        Keep = "keep",
        /// New, empty volumes.
        Renew = "renew",
    }

    /// Which files a restarted task has outside its volumes.
    ContainerFiles for CONTAINER_FILES {
        /// The previous task's files.
        Keep = "keep",
        /// Only the image's files.
        Renew = "renew",
    }

    /// How many copies of each named volume a service's replicas have.
    VolumeCopies for VOLUME_COPIES {
        /// One, and all tasks run on its node.
        One = "one",
        /// One on each node, and the tasks may leave them all behind.
        PerNode = "per-node",
        /// One is wanted, but an operator has yet to choose among several.
        Unmerged = "unmerged",
    }
}
