//! Takes capabilities, system calls and files from code that reads hostile input.
//!
//! A [`Profile`] has the capabilities and calls that one part of Shoal keeps. Its files are limited by
//! another root directory ([`enter_root`], [`Profile::run`]) or by Landlock ([`keep_files`]). Nothing can
//! be undone. Unless a function says otherwise, it changes the calling thread and those that it starts
//! later. The crate starts no tasks.

mod calls;
mod files;
mod privileges;
mod profiles;
mod root;
#[cfg(test)]
mod tests;

pub use files::{Access, has_landlock, keep_files};
pub use privileges::{NOBODY, act_as_nobody};
pub use profiles::{DECODER, DECOMPRESSOR, KEEPER, NET, PROXY, Profile, UNPACKER};
pub use root::{empty_directory, enter_root, with_path_to};
