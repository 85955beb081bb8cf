//! axum's functions for the methods of a route, with the type of the handler erased. axum generates
//! a stack of services for each type of handler, and every function is a type of its own.

use crate::context::{Access, ApiContext, FeatureRoute};
use axum::{
    extract::Request,
    handler::Handler,
    http::Method,
    response::Response,
    routing::{self, MethodFilter, MethodRouter},
};
use shoal_common::{Boxed, boxed};
use std::sync::Arc;

#[derive(Clone)]
struct Erased(Arc<dyn Fn(Request, ApiContext) -> Boxed<'static, Response> + Send + Sync>);

impl Handler<(), ApiContext> for Erased {
    type Future = Boxed<'static, Response>;

    fn call(self, request: Request, ctx: ApiContext) -> Self::Future {
        self.0(request, ctx)
    }
}

macro_rules! methods {
    ($($name:ident)*) => {$(
        pub(crate) fn $name<T>(handler: impl Handler<T, ApiContext>) -> MethodRouter<ApiContext> {
            let call = move |request, ctx| boxed(handler.clone().call(request, ctx));
            routing::$name(Erased(Arc::new(call)))
        }
    )*};
}

methods!(any delete get post);

impl FeatureRoute {
    /// A route with the role that it needs.
    ///
    /// # Panics
    /// If `pattern` is not a method, a space and a path.
    pub fn new<T>(
        pattern: &'static str,
        access: Access,
        handler: impl Handler<T, ApiContext>,
    ) -> FeatureRoute {
        let (method, path) = pattern.split_once(' ').expect("a pattern has a method and a path");
        let method = method.parse::<Method>().ok().and_then(|it| MethodFilter::try_from(it).ok());
        let method = method.expect("a pattern starts with a standard method");
        let call = move |request, ctx| boxed(handler.clone().call(request, ctx));
        FeatureRoute { pattern, access, path, handler: on(method, Erased(Arc::new(call))) }
    }
}

/// Not generic, so that axum's services are generated here and not in each feature's crate.
fn on(method: MethodFilter, handler: Erased) -> MethodRouter<ApiContext> {
    routing::on(method, handler)
}
