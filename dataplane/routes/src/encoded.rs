//! Characters that an entry point refuses in paths if they are encoded.

/// The first of the `refused` characters that a path, as the client sent it, has in encoded form.
pub fn find_encoded(refused: Option<&str>, path: &str) -> Option<char> {
    let refused = refused?;
    let codes = path.split('%').skip(1).filter_map(|rest| rest.get(..2));
    let bytes = codes.filter_map(|code| u8::from_str_radix(code, 16).ok());
    bytes.map(char::from).find(|one| refused.contains(*one))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_encoded_form_is_found_in_either_case() {
        let found = |path| find_encoded(Some("/;"), path);
        assert_eq!(["/a%2Fb", "/%20%2f", "/%%2f/.."].map(found), [Some('/'); 3]);
        assert_eq!(["/a;b/2F", "/%252F", "/%2", "/%2é"].map(found), [None; 4]);
        assert_eq!(find_encoded(None, "/%2F"), None);
    }
}
