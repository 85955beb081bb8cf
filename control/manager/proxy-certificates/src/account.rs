//! The connection to a CA, and the account there.
use crate::{
    records::{self, Key, Stored},
    retry::Setback,
    store::Store,
    web,
};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http_body_util::BodyExt;
use instant_acme::{
    Account, BodyWrapper, BytesResponse, Error, ExternalAccountKey, HttpClient, NewAccount, Problem,
};
use shoal_routes::Resolver;
use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
};
use zeroize::Zeroizing;

/// The longest pause, in seconds, that an answer without an error can ask for. ZeroSSL names a day
/// while it is at work, and is done within minutes.
const LONGEST_AT_WORK: i64 = 20;

/// The seconds of `Retry-After` in the CA's last answer, which instant-acme does not hand on.
#[derive(Clone, Default)]
pub(crate) struct Asked(Arc<AtomicI64>);

impl Asked {
    pub(crate) fn get(&self) -> Option<i64> {
        Some(self.0.load(Ordering::Relaxed)).filter(|seconds| *seconds > 0)
    }
}

struct Transport {
    client: reqwest::Client,
    asked: Asked,
}

impl HttpClient for Transport {
    fn request(
        &self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let (client, asked) = (self.client.clone(), self.asked.clone());
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            let is_post = head.method == http::Method::POST;
            let request = client.request(head.method, head.uri.to_string()).headers(head.headers);
            let answer = web::send(request.body(body.to_bytes())).await;
            let (parts, body) = answer.map_err(|error| Error::Other(error.into()))?.into_parts();
            let longest = if parts.status.is_success() { LONGEST_AT_WORK } else { i64::MAX };
            let pause = web::retry_after(&parts.headers).unwrap_or(0).min(longest);
            asked.0.store(pause, Ordering::Relaxed);
            if !parts.status.is_success() {
                // instant-acme would report the page of a gateway as wrong JSON, without the status.
                match serde_json::from_slice::<Problem>(&body).ok().filter(|p| p.r#type.is_some()) {
                    Some(_) if is_post => {}
                    Some(problem) => return Err(Error::Api(problem)),
                    None => {
                        let text = format!("{} responded with {}", head.uri, parts.status);
                        if !is_post || parts.status != http::StatusCode::NOT_FOUND {
                            return Err(Error::Other(text.into()));
                        }
                        // An order that is gone must not be asked for again and again.
                        let (detail, subproblems) = (Some(text), Vec::new());
                        let problem = Problem { r#type: None, detail, status: None, subproblems };
                        return Err(Error::Api(problem));
                    }
                }
            }
            Ok(BytesResponse { parts, body: Box::new(body) })
        })
    }
}

impl From<Error> for Setback {
    fn from(error: Error) -> Self {
        let Error::Api(problem) = error else {
            return Self::Trouble(format!("cannot use the CA: {error}"));
        };
        let text = describe(&problem);
        match kind(&problem) {
            "rateLimited" => Self::Limited(text),
            "accountDoesNotExist" => Self::NoAccount(text),
            "serverInternal" | "badNonce" | "orderNotReady" => Self::Trouble(text),
            _ if problem.status.is_some_and(|status| status >= 500) => Self::Trouble(text),
            _ => Self::Refused(text),
        }
    }
}

/// The last part of a problem's type (RFC 8555, 6.7).
fn kind(problem: &Problem) -> &str {
    problem.r#type.as_deref().and_then(|urn| urn.rsplit(':').next()).unwrap_or("error")
}

pub(crate) fn describe(problem: &Problem) -> String {
    let parts = problem.subproblems.iter().filter_map(|part| part.detail.as_deref());
    let details: Vec<_> = problem.detail.as_deref().into_iter().chain(parts).collect();
    format!("the CA says {}: {}", kind(problem), details.join("; "))
}

/// Key of the account's record. An external account's key may be good for one use only, so another
/// address changes that account and makes no new one.
pub(crate) fn key(resolver: &Resolver) -> String {
    let external = resolver.external_account.as_ref().map(|(id, _)| id);
    let email = resolver.email.as_ref().filter(|_| external.is_none());
    format!("account/{}", records::digest(&(&resolver.directory, external, email)))
}

/// The resolver's account, which is made and recorded if there is none.
pub(crate) async fn open(
    store: &Store,
    resolver: &Resolver,
    directory: &str,
    asked: &Asked,
) -> Result<Account, Setback> {
    let client = web::client(directory, resolver.roots.as_deref())?;
    let builder = Account::builder_with_http(Box::new(Transport { client, asked: asked.clone() }));
    let email = resolver.email.as_deref().map(str::trim).filter(|email| !email.is_empty());
    let contact = email.map(|email| format!("mailto:{email}"));
    let contact = Vec::from_iter(contact.as_deref());
    let record_key = key(resolver);

    let registering = store.registering.lock().await;
    if let Some(Stored::Account(mut record)) = store.get(&record_key) {
        drop(registering);
        let der = BASE64_STANDARD.decode(record.key.0.as_bytes()).map(Zeroizing::new);
        let der = der.map_err(|_| Setback::NoAccount("the account's key is damaged".to_owned()))?;
        let (url, der) = (record.url.clone(), der.as_slice().into());
        let account = builder.from_parts(url, der, directory.to_owned()).await?;
        if record.email != resolver.email {
            // A certificate matters more than an address.
            match account.update_contacts(&contact).await {
                Ok(()) => {
                    record.email.clone_from(&resolver.email);
                    store.put(&record_key, Some(&Stored::Account(record))).await;
                }
                Err(error) => tracing::warn!(directory, %error, "cannot change the contact"),
            }
        }
        return Ok(account);
    }
    let external = match &resolver.external_account {
        Some((id, secret)) => Some(ExternalAccountKey::new(id.clone(), &store.secret_key(secret)?)),
        None => None,
    };
    let new = NewAccount {
        contact: &contact,
        terms_of_service_agreed: true,
        only_return_existing: false,
    };
    let (account, credentials) =
        builder.create(&new, directory.to_owned(), external.as_ref()).await?;
    let record = records::Account {
        directory: directory.to_owned(),
        url: account.id().to_owned(),
        key: Key(BASE64_STANDARD.encode(credentials.private_key().secret_pkcs8_der()).into()),
        email: resolver.email.clone(),
    };
    store.put(&record_key, Some(&Stored::Account(record))).await;
    Ok(account)
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::{Router, routing::get};

    #[tokio::test]
    async fn a_long_pause_is_obeyed_only_in_the_answer_of_an_error() {
        let day = [("retry-after", "86400")];
        let router = Router::new()
            .route("/pending", get((day, "{}")))
            .route("/limited", get((http::StatusCode::TOO_MANY_REQUESTS, day, "{}")));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async { axum::serve(listener, router).await });
        let ca = Transport { client: web::client(&url, None).unwrap(), asked: Asked::default() };
        for (path, pause) in [("pending", 20), ("limited", 86_400)] {
            let request = http::Request::get(format!("{url}/{path}")).body(BodyWrapper::default());
            assert_eq!(ca.request(request.unwrap()).await.is_ok(), path == "pending");
            assert_eq!(ca.asked.get(), Some(pause));
        }
    }
}
