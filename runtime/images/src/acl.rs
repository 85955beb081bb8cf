//! POSIX access control lists (acl(5)), as the kernel's extended attributes and as the text in tars.
//!
//! The group bits of a file with such a list are its mask. So a list that is only dropped gives the
//! file's group what was meant for some user.

use std::io;
use std::os::fd::AsFd;

use rustix::fs::fremovexattr;
use rustix::io::Errno;

/// The attribute with a file's own list.
pub(crate) const ACCESS: &str = "system.posix_acl_access";
/// The attribute with the list that new files in a directory inherit.
pub(crate) const DEFAULT: &str = "system.posix_acl_default";

// The kernel's form, from linux/posix_acl_xattr.h and linux/posix_acl.h.
const VERSION: [u8; 4] = 2_u32.to_le_bytes();
const OWNER: u16 = 0x01;
const USER: u16 = 0x02;
const OWNING_GROUP: u16 = 0x04;
const GROUP: u16 = 0x08;
const MASK: u16 = 0x10;
const OTHERS: u16 = 0x20;
const NO_ID: u32 = u32::MAX;

/// They sort as the kernel wants them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Rule {
    tag: u16,
    id: u32,
    rights: u16,
}

/// One list.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Acl(Vec<Rule>);

impl Acl {
    pub(crate) fn from_attribute(value: &[u8]) -> Option<Acl> {
        let rules = value.strip_prefix(&VERSION)?.as_chunks::<8>().0.iter();
        let rules = rules.map(|&[a, b, c, d, e, f, g, h]| Rule {
            tag: u16::from_le_bytes([a, b]),
            rights: u16::from_le_bytes([c, d]),
            id: u32::from_le_bytes([e, f, g, h]),
        });
        Acl(rules.collect()).whole()
    }

    /// Reads the text of GNU tar, bsdtar or star. The last two give the number after a name.
    pub(crate) fn from_text(text: &str) -> Option<Acl> {
        let lines = text.lines().filter_map(|line| line.split('#').next());
        let rules = lines.flat_map(|line| line.split(',')).filter(|rule| !rule.trim().is_empty());
        let mut rules: Vec<Rule> = rules.map(Rule::from_text).collect::<Option<_>>()?;
        rules.sort_unstable();
        Acl(rules).whole()
    }

    fn whole(self) -> Option<Acl> {
        [OWNER, OWNING_GROUP, OTHERS].iter().all(|tag| self.rights(*tag).is_some()).then_some(self)
    }

    pub(crate) fn attribute(&self) -> Vec<u8> {
        let mut value = VERSION.to_vec();
        for Rule { tag, rights, id } in &self.0 {
            value.extend(
                tag.to_le_bytes().into_iter().chain(rights.to_le_bytes()).chain(id.to_le_bytes()),
            );
        }
        value
    }

    /// Leaves out users and groups that have only a name, which may be another one's on this host.
    /// Returns whether there were any.
    pub(crate) fn drop_names(&mut self) -> bool {
        self.drop_rules(|rule| rule.id == NO_ID)
    }

    /// The mode that, without a list, allows nobody more than this one does.
    pub(crate) fn narrow(mut self, mode: u32) -> u32 {
        self.drop_rules(|_| true);
        let of = |tag| u32::from(self.rights(tag).unwrap_or(0o7));
        mode & (0o7700 | (of(OWNING_GROUP) & of(MASK)) << 3 | of(OTHERS))
    }

    /// A rule may also deny. So the rules under which its users fall then allow no more than it did.
    fn drop_rules(&mut self, selects: impl Fn(&Rule) -> bool) -> bool {
        let (mask, before) = (self.rights(MASK).unwrap_or(0o7), self.0.len());
        let (mut of_groups, mut of_others) = (0o7, 0o7);
        for rule in self.0.extract_if(.., |rule| matches!(rule.tag, USER | GROUP) && selects(rule))
        {
            of_others &= rule.rights & mask;
            of_groups &= if rule.tag == USER { rule.rights } else { 0o7 };
        }
        for rule in &mut self.0 {
            match rule.tag {
                OWNING_GROUP | GROUP => rule.rights &= of_groups,
                OTHERS => rule.rights &= of_others,
                _ => {}
            }
        }
        self.0.len() < before
    }

    fn rights(&self, tag: u16) -> Option<u16> {
        self.0.iter().find(|rule| rule.tag == tag).map(|rule| rule.rights)
    }
}

impl Rule {
    fn from_text(text: &str) -> Option<Rule> {
        let fields: Vec<&str> = text.split(':').map(str::trim).collect();
        let (kind, who, rights) = match *fields.strip_prefix(&["default"]).unwrap_or(&fields) {
            [kind, rights] => (kind, "", rights),
            [kind, who, rights] | [kind, _, rights, who] => (kind, who, rights),
            _ => return None,
        };
        let tag = match (kind, who) {
            ("user" | "u", "") => OWNER,
            ("user" | "u", _) => USER,
            ("group" | "g", "") => OWNING_GROUP,
            ("group" | "g", _) => GROUP,
            ("mask" | "m", "") => MASK,
            ("other" | "o", "") => OTHERS,
            _ => return None,
        };
        let rights = rights.chars().try_fold(0, |all, letter| match letter {
            '-' => Some(all),
            _ => "xwr".find(letter).map(|bit| all | 1 << bit),
        })?;
        let id = if who == "root" { 0 } else { who.parse().unwrap_or(NO_ID) };
        Some(Rule { tag, id, rights })
    }
}

/// Removes one of the two lists, if the file has it.
pub(crate) fn remove(file: impl AsFd, list: &str) -> io::Result<()> {
    match fremovexattr(file, list) {
        Ok(()) | Err(Errno::NODATA | Errno::NOTSUP) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        cancel::Cancel,
        confine::Root,
        extract::{Extraction, extract},
        pack::Packer,
        pack_exactly, unpack_exactly,
    };
    use proptest::{prelude::*, test_runner::RngSeed};
    use std::{fs, io::Cursor, path::Path, process::Command};

    fn set(path: &Path, list: &str, text: &str) {
        xattr::set(path, list, &Acl::from_text(text).unwrap().attribute()).unwrap();
    }

    fn lists(top: &Path) -> Vec<[Option<Vec<u8>>; 2]> {
        let of =
            |name: &str| [ACCESS, DEFAULT].map(|list| xattr::get(top.join(name), list).unwrap());
        ["", "d", "d/plain", "d/sub", "d/shared"].map(of).into()
    }

    /// The files in `d` are older than its default list.
    fn sample() -> tempfile::TempDir {
        let home = tempfile::tempdir().unwrap();
        let d = home.path().join("d");
        fs::create_dir_all(d.join("sub")).unwrap();
        fs::write(d.join("plain"), "").and_then(|()| fs::write(d.join("shared"), "")).unwrap();
        set(&d.join("shared"), ACCESS, "u::rw,u:54321:rw,g::-,m::rw,o::-");
        set(&d, DEFAULT, "u::rwx,g::rx,g:54322:rx,m::rx,o::-");
        home
    }

    fn gnu_tar(directory: &Path, flags: &[&str]) -> Vec<u8> {
        Command::new("tar")
            .args(flags)
            .args(["-c", "."])
            .current_dir(directory)
            .output()
            .unwrap()
            .stdout
    }

    fn copy_in(to: &Path, tar: Vec<u8>) {
        let (root, options) = (Root::open(to).unwrap(), Extraction::default());
        extract(root, Path::new(""), Cursor::new(tar), options, &Cancel::default()).unwrap();
    }

    #[test]
    fn unpacked_files_have_the_lists_that_they_had_and_no_others() {
        let (given, mut own) = (sample(), Vec::new());
        pack_exactly(given.path(), &mut own).unwrap();
        for tar in [own, gnu_tar(given.path(), &["--acls"])] {
            let [restored, copied] = [(); 2].map(|()| tempfile::tempdir().unwrap());
            set(restored.path(), DEFAULT, "u::rwx,u:54323:rx,g::-,m::rx,o::-");
            unpack_exactly(restored.path(), Cursor::new(tar.clone())).unwrap();
            assert_eq!(lists(restored.path()), lists(given.path()));
            copy_in(copied.path(), tar.clone());
            copy_in(copied.path(), tar);
            assert_eq!(lists(copied.path()), lists(given.path()));
        }
    }

    #[test]
    fn a_user_without_a_number_fails_a_restore_and_gains_nothing_by_a_copy() {
        let (given, to) = (sample(), tempfile::tempdir().unwrap());
        // Every host has a name for user 1.
        set(&given.path().join("d/shared"), ACCESS, "u::rw,u:1:-,g::r,m::r,o::r");
        let restore =
            |flags: &[&str]| unpack_exactly(to.path(), Cursor::new(gnu_tar(given.path(), flags)));
        assert!(restore(&["--acls"]).unwrap_err().to_string().contains("--xattrs"));
        restore(&["--acls", "--xattrs"]).unwrap();
        assert_eq!(lists(to.path()), lists(given.path()));
        copy_in(to.path(), gnu_tar(given.path(), &["--acls"]));
        let list = xattr::get(to.path().join("d/shared"), ACCESS).unwrap().unwrap();
        assert_eq!(Acl::from_attribute(&list), Acl::from_text("u::rw,g::-,m::r,o::-"));
    }

    #[test]
    fn a_tar_without_lists_does_not_give_the_mask_to_the_group() {
        let (given, mut packer) = (sample(), Packer::new(Vec::new(), false));
        let file = fs::File::open(given.path().join("d/shared")).unwrap();
        packer.add(&file, &file.metadata().unwrap(), b"shared".to_vec()).unwrap();
        assert_eq!(
            tar::Header::from_byte_slice(&packer.tar.get_ref()[..512]).mode().unwrap(),
            0o600
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_list_that_is_read_keeps_its_rules_as_an_attribute(
            text in "u::rw,g::r,o::-([,\n](user|g|mask|é):(|7|bob):[rwx#-]{0,3}(:8)?){0,3}",
        ) {
            if let Some(list) = Acl::from_text(&text) {
                prop_assert_eq!(Acl::from_attribute(&list.attribute()), Some(list));
            }
        }
    }
}
