//! The flags by which a user accepts what a deployment would otherwise stop at.

/// Each value names a volume or a path. A relative path starts at the project's directory.
#[derive(Clone, Default, Debug)]
pub struct Consents {
    /// `--leave-data`: mounts may get other storage, while this data stays behind.
    pub leave_data: Vec<String>,
    /// `--share-data`: this data may have writers that the stack's files lack.
    pub share_data: Vec<String>,
    /// `--keep-files`: the cluster's files below these paths stay, although this checkout differs.
    pub keep_files: Vec<String>,
    /// `--delete-files`: the files that this checkout lacks below these paths are deleted.
    pub delete_files: Vec<String>,
}
