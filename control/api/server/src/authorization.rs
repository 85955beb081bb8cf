//! Authorization plugins: other programs that allow or refuse requests, by Docker's protocol
//! (`docs.docker.com/engine/extend/plugins_authorization`).
//!
//! Each plugin is asked before a request is handled, and again with the answer before it is sent.
//! Of answers that stream, plugins see the request only. A plugin that cannot be asked refuses
//! everything.
mod call;

use crate::{error::ApiError, params};
use axum::{
    extract::Request,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use call::Call;
use parking_lot::{Mutex, RwLock};
use serde::Deserialize;
use shoal_model::gojson;
use shoal_volumes::PluginDirectories;
use std::{collections::BTreeSet, sync::Arc, time::Duration};

/// What the plugin's answer to its first call must contain.
const KIND: &str = "authz";
const REQUEST: &str = "AuthZPlugin.AuthZReq";
const RESPONSE: &str = "AuthZPlugin.AuthZRes";
/// Time limit for each call to a plugin.
const TIME_LIMIT: Duration = Duration::from_secs(30);

/// The plugins that all requests pass. Clones share them.
#[derive(Clone, Default)]
pub struct Authorization(Arc<Shared>);

#[derive(Default)]
struct Shared {
    directories: PluginDirectories,
    /// In the order in which they are asked.
    plugins: RwLock<Arc<[String]>>,
    /// Plugins that have reported that they authorize requests.
    activated: Mutex<BTreeSet<String>>,
}

/// A plugin's answer.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Verdict {
    allow: bool,
    msg: String,
    err: String,
}

/// A plugin's answer to its first call.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Activation {
    implements: Vec<String>,
}

impl Authorization {
    /// The plugins named by `--authorization-plugin`.
    pub fn new(directories: PluginDirectories, plugins: Vec<String>) -> Authorization {
        let authorization = Authorization(Arc::new(Shared { directories, ..Shared::default() }));
        authorization.set_plugins(plugins);
        authorization
    }

    /// Changes the plugins for requests from now on.
    pub fn set_plugins(&self, plugins: Vec<String>) {
        let mut seen = BTreeSet::new();
        let plugins = plugins.into_iter().filter(|plugin| seen.insert(plugin.clone()));
        *self.0.plugins.write() = plugins.collect();
    }

    /// The plugins in order.
    pub(crate) fn plugins(&self) -> Arc<[String]> {
        self.0.plugins.read().clone()
    }

    /// Answers a request, if all plugins allow both request and answer.
    pub(crate) async fn check<A: Future<Output = Response>>(
        &self,
        request: Request,
        answer: impl FnOnce(Request) -> A,
    ) -> Response {
        let plugins = self.plugins();
        if plugins.is_empty() {
            return answer(request).await;
        }
        let (mut call, request) = match Call::of(request).await {
            Ok(call) => call,
            Err(refusal) => return refusal.into_response(),
        };
        if let Err(refusal) = self.ask(&plugins, REQUEST, &call).await {
            // A client that is still writing would see a broken connection.
            drop(params::buffer(request.into_body()).await);
            return refusal.into_response();
        }
        let (response, is_shown) = call.add_response(answer(request).await).await;
        if !is_shown {
            return response;
        }
        match self.ask(&plugins, RESPONSE, &call).await {
            // As in Docker, an error remains what it is.
            Err(refusal) if response.status().is_success() => refusal.into_response(),
            _ => response,
        }
    }

    /// Asks the plugins until one refuses.
    async fn ask(&self, plugins: &[String], method: &str, call: &Call) -> Result<(), ApiError> {
        for plugin in plugins {
            let verdict = self.verdict(plugin, method, call).await.map_err(|reason| {
                tracing::warn!(plugin, reason, "an authorization plugin failed: it allows nothing");
                ApiError::internal(format!("plugin {plugin} failed with error: {reason}"))
            })?;
            if !verdict.allow {
                let text = format!("authorization denied by plugin {plugin}: {}", verdict.msg);
                return Err(ApiError::new(StatusCode::FORBIDDEN, text));
            }
        }
        Ok(())
    }

    async fn verdict(&self, plugin: &str, method: &str, call: &Call) -> Result<Verdict, String> {
        let Shared { directories, activated, .. } = &*self.0;
        if !activated.lock().contains(plugin) {
            let answer = directories.call(plugin, "Plugin.Activate", b"{}".to_vec(), TIME_LIMIT);
            let activation = gojson::from_slice::<Activation>(&answer.await?);
            if activation.is_ok_and(|a| a.value.implements.iter().any(|kind| kind == KIND)) {
                activated.lock().insert(plugin.to_owned());
            } else {
                return Err(format!("plugin \"{plugin}\" does not implement \"{KIND}\""));
            }
        }
        let request = serde_json::to_vec(call).map_err(|e| e.to_string())?;
        let answer = directories.call(plugin, method, request, TIME_LIMIT).await?;
        let verdict = gojson::from_slice::<Verdict>(&answer)
            .map_err(|e| format!("{method}: the response does not follow the protocol: {e}"))?
            .value;
        match verdict.err.is_empty() {
            true => Ok(verdict),
            false => Err(verdict.err),
        }
    }
}
