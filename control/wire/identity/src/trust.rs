//! The roots that a node trusts: the cluster's, and during a rotation also the next one.

use crate::{
    IdentityError, RootCertificate, RootDigest,
    certificate::{MAX_PEM, ders_of},
    der,
};

/// Most roots that a node trusts at once.
/// A rotation needs the current root and the next one.
const MAX_ROOTS: usize = 2;

/// One root, or two during a rotation, the present one first.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Trust(Vec<RootCertificate>);

impl Trust {
    /// Trusts two roots, or one if they are equal.
    pub fn both(present: RootCertificate, next: RootCertificate) -> Trust {
        match present == next {
            true => Trust(vec![present]),
            false => Trust(vec![present, next]),
        }
    }

    /// Reads one or two concatenated root certificates in PEM form.
    pub fn from_pem(text: &str) -> Result<Trust, IdentityError> {
        const WHAT: &str = "root certificate";
        if text.len() > MAX_PEM {
            return Err(IdentityError::invalid(WHAT, "it is too long"));
        }
        let roots = ders_of(WHAT, text, MAX_ROOTS)?;
        let roots =
            roots.iter().map(|der| RootCertificate::from_pem(&der::pem("CERTIFICATE", der)));
        Ok(Trust(roots.collect::<Result<_, _>>()?))
    }

    /// All roots in PEM form.
    pub fn pem(&self) -> String {
        self.0.iter().map(RootCertificate::pem).collect()
    }

    /// The present root.
    pub fn present(&self) -> &RootCertificate {
        &self.0[0]
    }

    /// All roots, the present one first.
    pub fn roots(&self) -> &[RootCertificate] {
        &self.0
    }

    /// Their digests, for messages and reports.
    pub fn digests(&self) -> Vec<RootDigest> {
        self.0.iter().map(RootCertificate::digest).collect()
    }
}

impl From<RootCertificate> for Trust {
    fn from(root: RootCertificate) -> Trust {
        Trust(vec![root])
    }
}
