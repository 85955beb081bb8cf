//! The choice of the tunnel's cipher between Shoal's own nodes.
use shoal_overlay::has_aes_instructions;
use std::{fmt, str::FromStr};

/// The ciphers that this node uses. All other peers get WireGuard's own, ChaCha20-Poly1305.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum CipherChoice {
    /// AES-256-GCM between nodes whose CPUs have instructions for it.
    #[default]
    Auto,
    /// ChaCha20-Poly1305 for all.
    ChaCha20Poly1305,
}

impl CipherChoice {
    /// Whether this node may use AES-256-GCM.
    pub(crate) fn allows_aes(self) -> bool {
        self == CipherChoice::Auto && has_aes_instructions()
    }
}

impl fmt::Display for CipherChoice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            CipherChoice::Auto => "auto",
            CipherChoice::ChaCha20Poly1305 => "chacha20-poly1305",
        })
    }
}

impl FromStr for CipherChoice {
    type Err = String;

    fn from_str(text: &str) -> Result<CipherChoice, String> {
        let all = [CipherChoice::Auto, CipherChoice::ChaCha20Poly1305];
        let found = all.into_iter().find(|choice| choice.to_string() == text);
        found.ok_or_else(|| format!("{text:?} is not a choice: use auto or chacha20-poly1305"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ciphers_are_chosen_by_name() {
        for name in ["auto", "chacha20-poly1305"] {
            assert_eq!(name.parse::<CipherChoice>().unwrap().to_string(), name);
        }
        let refused = "aes-256-gcm".parse::<CipherChoice>().unwrap_err();
        assert!(refused.contains("use auto or chacha20-poly1305"), "{refused}");
        assert!(!CipherChoice::ChaCha20Poly1305.allows_aes());
    }
}
