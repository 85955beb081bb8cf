//! Takes the place of libcontainer's client of CRIU. Shoal makes no checkpoints, and the real client
//! brings a second protobuf library with its compiler. This crate can go when libcontainer has a
//! feature for checkpoints.
#![expect(missing_docs, reason = "these are the names that libcontainer refers to")]

use std::io;

/// It has no values, so the compiler proves that none of its methods is ever called.
pub enum Criu {}

/// It has no values, so nobody can write the options of a checkpoint.
#[derive(Clone)]
pub enum CgMode {}

macro_rules! setters {
    ($($name:ident)*) => {$(
        pub fn $name<T>(&mut self, _: T) {
            match *self {}
        }
    )*};
}

impl Criu {
    pub fn new() -> io::Result<Self> {
        Err(io::Error::new(io::ErrorKind::Unsupported, "Shoal is built without checkpoints"))
    }

    pub fn get_criu_version(&mut self) -> io::Result<u32> {
        match *self {}
    }

    pub fn dump(&mut self) -> io::Result<()> {
        match *self {}
    }

    pub fn set_external_mount(&mut self, _: String, _: String) {
        match *self {}
    }

    pub fn set_page_server(&mut self, _: String, _: i32) {
        match *self {}
    }

    setters! {
        add_external cgroups_mode set_empty_net_ns set_ext_unix_sk set_file_locks set_images_dir_fd
        set_leave_running set_link_remap set_log_file set_log_level set_manage_cgroups
        set_orphan_pts_master set_pid set_root set_shell_job set_tcp_established
        set_tcp_skip_in_flight set_work_dir_fd
    }
}

/// libcontainer calls it only while it holds a [`Criu`].
pub fn criu_ns_to_key(name: &str) -> &str {
    name
}
