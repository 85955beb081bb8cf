//! axum's functions for the methods of a route, with the type of the handler erased. axum generates
//! a stack of services for each type of handler, and every function is a type of its own.

use crate::context::ApiContext;
use axum::{
    extract::Request,
    handler::Handler,
    response::Response,
    routing::{self, MethodRouter},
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
