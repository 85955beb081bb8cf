//! Packs the files of a build. A link is sent as a link, so nothing outside the directory is read.
use super::{ignore::Ignored, known::Known};
use sha2::{Digest, Sha256};
use std::{
    fs::{self, File},
    io::{self, Read, Write},
    path::{Path, PathBuf},
};
use tar::{Builder, Header, HeaderMode};

const IGNORE_FILE: &str = ".dockerignore";
const USUAL_NAMES: [&str; 3] = ["Dockerfile", "dockerfile", "Containerfile"];
/// The name in the archive of a Dockerfile that is not in the directory, or is ignored there.
const ADDED: &str = ".dockerfile.shoal";
/// The directory in the archive that has the additional contexts, by their numbers.
const ADDITIONAL: &str = ".shoal-contexts";

/// A directory and its Dockerfile.
pub(super) struct Context {
    directory: PathBuf,
    ignored: Ignored,
    /// Where its files are in the archive. Empty, except for an additional context.
    prefix: PathBuf,
    additional: Vec<Context>,
    /// The Dockerfile's text.
    pub(super) text: Vec<u8>,
    /// Its path in the archive.
    pub(super) dockerfile: String,
    /// The same for all builds that send the same files of this directory.
    pub(super) key: String,
}

fn at(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

impl Context {
    /// `dockerfile` is relative to the directory, and `inline` takes its place.
    pub(super) fn open(
        directory: &Path,
        dockerfile: Option<&str>,
        inline: Option<&str>,
    ) -> io::Result<Context> {
        let directory = directory.canonicalize().map_err(at(directory))?;
        let usual = || USUAL_NAMES.into_iter().find(|name| directory.join(name).is_file());
        let file = directory.join(dockerfile.or_else(usual).unwrap_or(USUAL_NAMES[0]));
        let text = match inline {
            Some(text) => text.into(),
            None => fs::read(&file).map_err(at(&file))?,
        };
        let own_rules = PathBuf::from(format!("{}{IGNORE_FILE}", file.display()));
        let has_own_rules = inline.is_none() && own_rules.is_file();
        let rules = if has_own_rules { own_rules } else { directory.join(IGNORE_FILE) };
        let ignored = match fs::read(&rules).and_then(shoal_stackfile::decode) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Ignored::default()),
            text => text.and_then(|text| Ignored::parse(&text).map_err(io::Error::other)),
        };
        let ignored = ignored.map_err(at(&rules))?;
        let real = file.canonicalize().ok().filter(|_| inline.is_none() && !has_own_rules);
        let within = real.as_deref().and_then(|real| real.strip_prefix(&directory).ok()?.to_str());
        let dockerfile = within.filter(|path| !ignored.has(path)).unwrap_or(ADDED).to_owned();
        let key = hex::encode(Sha256::digest(format!("{directory:?} {rules:?}")));
        Ok(Context {
            directory,
            ignored,
            text,
            dockerfile,
            key,
            prefix: PathBuf::new(),
            additional: Vec::new(),
        })
    }

    /// Adds a further context, which has a `.dockerignore` of its own, and returns its number.
    pub(super) fn add_directory(&mut self, directory: &Path) -> io::Result<usize> {
        let number = self.additional.len();
        let prefix = Path::new(ADDITIONAL).join(number.to_string());
        let opened = Context::open(directory, None, Some(""))?;
        self.additional.push(Context { prefix, dockerfile: String::new(), ..opened });
        Ok(number)
    }

    pub(super) fn pack(&self, out: impl Write, mut known: Option<Known>) -> io::Result<()> {
        let mut tar = Builder::new(out);
        self.add_all(&mut tar, known.as_mut())?;
        for context in &self.additional {
            tar.append_dir(&context.prefix, &context.directory)?;
            context.add_all(&mut tar, known.as_mut())?;
        }
        // The patterns have been applied. These keep the two added files out of the image.
        if self.dockerfile == ADDED {
            let rules = format!("{ADDED}\n{IGNORE_FILE}\n");
            for (name, content) in [(ADDED, &self.text[..]), (IGNORE_FILE, rules.as_bytes())] {
                crate::commands::upload::append(&mut tar, name, content.len() as u64, content)?;
            }
        }
        known.map(|known| known.finish(&mut tar)).transpose()?;
        tar.into_inner()?.flush()
    }

    fn add_all(
        &self,
        tar: &mut Builder<impl Write>,
        mut known: Option<&mut Known>,
    ) -> io::Result<()> {
        let mut directories = vec![PathBuf::new()];
        while let Some(directory) = directories.pop() {
            let whole = self.directory.join(&directory);
            let names =
                fs::read_dir(&whole).and_then(|all| all.map(|it| Ok(it?.file_name())).collect());
            let mut names: Vec<_> = names.map_err(at(&whole))?;
            names.sort();
            for path in names.into_iter().map(|name| directory.join(name)) {
                let enters = self.add(tar, &path, known.as_deref_mut());
                let enters = enters.map_err(at(&self.directory.join(&path)))?;
                directories.extend(enters.then_some(path));
            }
        }
        Ok(())
    }

    /// Returns whether the path is a directory that may have something to send.
    fn add(
        &self,
        tar: &mut Builder<impl Write>,
        path: &Path,
        known: Option<&mut Known>,
    ) -> io::Result<bool> {
        let (whole, name) = (self.directory.join(path), path.to_string_lossy());
        let found = fs::symlink_metadata(&whole)?;
        if self.ignored.has(&name)
            || self.dockerfile == ADDED && [ADDED, IGNORE_FILE].contains(&&*name)
        {
            return Ok(found.is_dir() && self.ignored.may_spare_below(&name));
        }
        let path = &self.prefix.join(path);
        let mut header = Header::new_gnu();
        header.set_metadata_in_mode(&found, HeaderMode::Complete);
        // As with Docker, the files are root's.
        header.set_uid(0);
        header.set_gid(0);
        if found.is_symlink() {
            tar.append_link(&mut header, path, fs::read_link(&whole)?)?;
        } else if found.is_dir() {
            tar.append_data(&mut header, path, io::empty())?;
        } else if found.is_file() {
            let mut file = File::open(&whole)?;
            if known.map_or(Ok(false), |known| known.spares(path, &mut file, found.len()))? {
                header.set_size(0);
            }
            let mut content = file.take(header.size()?);
            tar.append_data(&mut header, path, &mut content)?;
            if content.limit() > 0 {
                return Err(io::Error::other("the file shrank while it was being read"));
            }
        }
        Ok(found.is_dir())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::{fs::symlink, net::UnixListener};

    fn packed(context: &Context) -> String {
        let mut bytes = Vec::new();
        context.pack(&mut bytes, None).unwrap();
        let mut archive = tar::Archive::new(&bytes[..]);
        let names = archive.entries().unwrap().map(|entry| {
            let entry = entry.unwrap();
            let link = entry.link_name().unwrap().map(|it| format!(">{}", it.display()));
            format!("{}{}", entry.path().unwrap().display(), link.unwrap_or_default())
        });
        Vec::from_iter(names).join(" ")
    }

    #[test]
    fn ignored_files_and_the_targets_of_links_stay_at_home() {
        let home = tempfile::tempdir().unwrap();
        let app = home.path().join("app");
        fs::create_dir_all(app.join("data/keep")).unwrap();
        for name in ["Dockerfile", ".env", "data/big", "data/keep/a", "../outer"] {
            fs::write(app.join(name), "FROM a").unwrap();
        }
        fs::write(app.join(IGNORE_FILE), ".env\ndata\n!data/keep").unwrap();
        symlink("..", app.join("up")).unwrap();
        let _socket = UnixListener::bind(app.join("socket")).unwrap();
        let open = |file| Context::open(&app, file, None).unwrap();
        assert_eq!(packed(&open(None)), ".dockerignore Dockerfile up>.. data/keep data/keep/a");
        fs::write(home.path().join("outer.dockerignore"), "*\n!.env").unwrap();
        assert_eq!(packed(&open(Some("../outer"))), ".env .dockerfile.shoal .dockerignore");
        let missing = Context::open(&app, Some("none"), None).err().unwrap();
        assert!(missing.to_string().contains("app/none: No such file"), "{missing}");
    }
}
