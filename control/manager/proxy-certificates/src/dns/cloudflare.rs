//! Cloudflare's API, version 4.
use super::{Change, TTL};
use crate::{store::unquoted, web};
use http::{HeaderValue, Method, header::AUTHORIZATION};
use reqwest::{Client, RequestBuilder};
use serde_json::{Value, json};
use zeroize::Zeroizing;

const USUAL_URL: &str = "https://api.cloudflare.com/client/v4";

pub(super) struct Api {
    client: Client,
    url: String,
    authorization: HeaderValue,
}

impl Api {
    pub(super) fn new(url: Option<&str>, token: &str) -> Result<Self, String> {
        let url = url.unwrap_or(USUAL_URL).trim_end_matches('/').to_owned();
        let authorization = authorization(token)?;
        Ok(Self { client: web::client(&url, None)?, url, authorization })
    }

    pub(super) async fn change(
        &self,
        zone: &str,
        change: Change,
        name: &str,
        value: &str,
    ) -> Result<(), String> {
        let path = format!("zones/{zone}/dns_records");
        let list = self.request(Method::GET, &path).query(&[("type", "TXT"), ("name", name)]);
        let all = call(list).await?;
        let is_it = |record: &&Value| record["content"].as_str().map(unquoted) == Some(value);
        let id = all.as_array().and_then(|all| all.iter().find(is_it)?["id"].as_str());
        let request = match (change, id) {
            (Change::Add, None) => {
                let content = format!("\"{value}\"");
                let record = json!({"type": "TXT", "name": name, "content": content, "ttl": TTL});
                self.request(Method::POST, &path).json(&record)
            }
            (Change::Remove, Some(id)) => self.request(Method::DELETE, &format!("{path}/{id}")),
            _ => return Ok(()),
        };
        call(request).await.map(drop)
    }

    /// The id of the nearest zone above the name.
    pub(super) async fn zone(&self, name: &str) -> Result<String, String> {
        let above = std::iter::successors(Some(name), |name| Some(name.split_once('.')?.1));
        let candidates: Vec<_> = above.filter(|z| z.contains('.') && !z.starts_with('_')).collect();
        for zone in candidates {
            let found = call(self.request(Method::GET, "zones").query(&[("name", zone)])).await?;
            if let Some(id) = found[0]["id"].as_str() {
                return Ok(id.to_owned());
            }
        }
        Err("Cloudflare shows no zone for it; the token needs Zone:Read and DNS:Edit".to_owned())
    }

    fn request(&self, method: Method, path: &str) -> RequestBuilder {
        let request = self.client.request(method, format!("{}/{path}", self.url));
        request.header(AUTHORIZATION, self.authorization.clone())
    }
}

pub(crate) fn authorization(token: &str) -> Result<HeaderValue, String> {
    let header = Zeroizing::new(["Bearer ", unquoted(token)].concat());
    let mut authorization = HeaderValue::from_str(&header)
        .map_err(|_| "the secret must hold Cloudflare's token and nothing else".to_owned())?;
    authorization.set_sensitive(true);
    Ok(authorization)
}

/// The result of a request.
async fn call(request: RequestBuilder) -> Result<Value, String> {
    let answer = web::send(request).await?;
    let mut body: Value = serde_json::from_slice(answer.body()).unwrap_or_default();
    if answer.status().is_success() && body.is_object() && body["success"] != false {
        return Ok(body["result"].take());
    }
    let message = body["errors"][0]["message"].as_str().unwrap_or("no reason given");
    Err(format!("Cloudflare responded with {}: {message}", answer.status()))
}
