//! `--network`.
use super::Parsed;
use crate::text::fields;
use std::collections::HashMap;

/// A network, and a container's place in it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Attachment {
    pub(crate) network: String,
    pub(crate) aliases: Vec<String>,
    pub(crate) driver_opts: HashMap<String, String>,
    pub(crate) ip: Option<String>,
    pub(crate) ip6: Option<String>,
    pub(crate) mac_address: Option<String>,
    pub(crate) link_local_ips: Vec<String>,
    pub(crate) gw_priority: i64,
}

impl Attachment {
    /// `app`, or `name=app,alias=a,ip=10.0.0.5,…`.
    pub(crate) fn parse(text: &str) -> Parsed<Attachment> {
        let mut out = Attachment::default();
        if !text.contains('=') {
            out.network = text.to_owned();
            return Ok(out);
        }
        for field in fields(text)? {
            let invalid = || format!("invalid field {field:?} of network {text:?}");
            let (key, value) = field.split_once('=').ok_or_else(invalid)?;
            let value = value.trim().to_owned();
            match key.trim().to_lowercase().as_str() {
                "name" => out.network = value,
                "alias" => out.aliases.push(value),
                "ip" => out.ip = Some(value),
                "ip6" => out.ip6 = Some(value),
                "mac-address" => out.mac_address = Some(value),
                "link-local-ip" => out.link_local_ips.push(value),
                "driver-opt" => {
                    let (key, value) = value.split_once('=').ok_or_else(invalid)?;
                    out.driver_opts.insert(key.trim().to_owned(), value.trim().to_owned());
                }
                "gw-priority" => out.gw_priority = value.parse().map_err(|_| invalid())?,
                _ => return Err(invalid()),
            }
        }
        match out.network.is_empty() {
            true => Err(format!("network {text:?} has no name=")),
            false => Ok(out),
        }
    }

    /// Whether it has addresses or a priority, which only single containers have.
    pub(crate) fn has_place(&self) -> bool {
        let addresses = self.ip.as_ref().or(self.ip6.as_ref()).or(self.mac_address.as_ref());
        addresses.is_some() || !self.link_local_ips.is_empty() || self.gw_priority != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_has_a_name_and_may_have_more() {
        let plain = Attachment { network: "app".to_owned(), ..Attachment::default() };
        assert_eq!(Attachment::parse("app"), Ok(plain));
        let text = "name=app,alias=a,alias=b,ip=10.0.0.5,driver-opt=x=y,gw-priority=-1";
        let full = Attachment::parse(text).unwrap();
        assert_eq!((full.aliases.len(), full.ip.as_deref()), (2, Some("10.0.0.5")));
        assert_eq!((full.driver_opts["x"].as_str(), full.gw_priority), ("y", -1));
        assert!(full.has_place() && !Attachment::parse("name=app,alias=a").unwrap().has_place());
        for bad in ["alias=a", "name=a,speed=9", "name=a,ip", "name=a,gw-priority=high"] {
            assert!(Attachment::parse(bad).is_err(), "{bad}");
        }
    }
}
