//! The files of Traefik's file provider, and the certificates that they name. Pure.
use super::{
    files::File,
    plan::{Reading, Stored, parsed},
};
use crate::commands::Parsed;
use sha2::{Digest, Sha256};
use shoal_labels::CERTIFICATE as CERTIFICATE_LABEL;
use shoal_model::DependencyKind;
use zeroize::Zeroizing;

/// What is said of Traefik's `defaultGeneratedCert`.
pub(super) const GENERATED_DEFAULT: &str = "defaultGeneratedCert serves only its own names, and is \
    renewed only if it is among the kept certificates; the default certificate comes from a \
    secret: `shoal http enable --default-certificate`";

impl Reading<'_> {
    pub(super) fn file_provider(&mut self) {
        let directory = self.options.text("providers.file.directory");
        let filename = self.options.text("providers.file.filename");
        self.options.discard("providers.file");
        let Some(path) = directory.clone().or(filename) else { return };
        let files = match self.files.get(&self.absolute(&path)) {
            Ok(files) => files,
            Err(why) => return self.stop(format!("cannot read {path}: {why}")),
        };
        let has_extension = |file: &File| {
            [".toml", ".yaml", ".yml"].iter().any(|e| file.path.to_ascii_lowercase().ends_with(e))
        };
        for file in files.into_iter().filter(|file| directory.is_none() || has_extension(file)) {
            self.check_dynamic(&file);
            let name = file.config.clone().unwrap_or_else(|| {
                // Another content gets another name, since configs never change.
                let base = file.path.rsplit('/').next().unwrap_or_default();
                let name = self.name(&format!("{base}-{}", sum(&file.content)));
                self.note(format!(
                    "later changes of {} have no effect: create a config from it for \
                     `shoal http enable --config`",
                    file.path
                ));
                self.store(DependencyKind::Config, &name, &file.path, file.content);
                name
            });
            if !self.plan.settings.configs.contains(&name) {
                self.plan.settings.configs.push(name);
            }
        }
    }

    /// Finds what a file of the provider does besides routing.
    fn check_dynamic(&mut self, file: &File) {
        let path = &file.path;
        let text = String::from_utf8_lossy(&file.content);
        if text.lines().any(|line| line.split('#').next().is_some_and(|line| line.contains("{{"))) {
            return self.stop(format!("{path} is a template, which is not filled in"));
        }
        let mut content = match parsed(file) {
            Ok(content) => content,
            Err(why) => return self.stop(why),
        };
        for name in content.names("tls.options") {
            if content.discard(&format!("tls.options.{name}.clientauth")) {
                self.stop(format!("{path}: the TLS options {name} ask for clients' certificates"));
            }
            for key in ["sniStrict", "cipherSuites", "curvePreferences"] {
                if content.discard(&format!("tls.options.{name}.{key}")) {
                    self.note(format!("{path}: {key} of the TLS options {name} has no effect"));
                }
            }
        }
        if content.discard("tls.stores.default.defaultgeneratedcert") {
            self.note(GENERATED_DEFAULT);
        }
        for (key, is_default) in
            [("tls.certificates", false), ("tls.stores.default.defaultcertificate", true)]
        {
            let keys = content.list(&format!("{key}.keyfile"));
            for (chain, key) in content.list(&format!("{key}.certfile")).iter().zip(&keys) {
                match self.own_certificate(path, chain, key) {
                    Ok(name) if is_default => self.plan.settings.default_certificate = Some(name),
                    Ok(_) => {}
                    Err(why) => self.stop(format!("a certificate of {path}: {why}")),
                }
            }
        }
    }

    /// Chain and key are each a path, or the PEM itself. Returns the secret's name.
    fn own_certificate(&mut self, named_in: &str, chain: &str, key: &str) -> Parsed<String> {
        let mut pem = |given: &str| match given.contains("-----BEGIN ") {
            true => Ok(Zeroizing::new(given.to_owned())),
            false => self.text(given),
        };
        let (chain, key) = (pem(chain)?, pem(key)?);
        let name = self.name(&format!("certificate-{}", sum(chain.as_bytes())));
        if self.plan.stored.iter().all(|stored| stored.name != name) {
            self.note(format!(
                "the secret {name} is a copy: a renewed certificate needs a new one"
            ));
            self.plan.stored.push(Stored {
                kind: DependencyKind::Secret,
                name: name.clone(),
                label: Some(CERTIFICATE_LABEL),
                origin: format!("a certificate of {named_in}"),
                content: [chain.as_bytes(), b"\n", key.as_bytes()].concat().into(),
            });
        }
        Ok(name)
    }
}

fn sum(content: &[u8]) -> String {
    hex::encode(&Sha256::digest(content)[..4])
}
