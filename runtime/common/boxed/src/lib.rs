//! The attribute `#[boxed]`, which other crates get from `shoal_common`.

use proc_macro::TokenStream;
use quote::{ToTokens as _, format_ident, quote};
use syn::{
    Block, FnArg, ImplItem, Item, Lifetime, Pat, ReturnType, Signature, TraitItem, TypeReference,
    parse_macro_input, parse_quote,
    visit_mut::{self, VisitMut},
};

/// Makes an async function, or each one of a trait or an `impl`, return a boxed future that is `Send`.
///
/// The code of an ordinary async function is generated in each crate that awaits it, together with
/// that of all functions that it awaits. A boxed one is generated once, in its own crate.
///
/// Unlike `async_trait`, this gives all references one lifetime and adds no `where` clause. Under a
/// clause about lifetimes rustc does not cache which types are `Send`, and examines the whole state of
/// a manager again for each method.
#[proc_macro_attribute]
pub fn boxed(_: TokenStream, item: TokenStream) -> TokenStream {
    let mut item = parse_macro_input!(item as Item);
    match &mut item {
        Item::Fn(function) => convert(&mut function.sig, Some(&mut function.block)),
        Item::Impl(block) => {
            for item in &mut block.items {
                if let ImplItem::Fn(function) = item {
                    convert(&mut function.sig, Some(&mut function.block));
                }
            }
        }
        Item::Trait(block) => {
            for item in &mut block.items {
                if let TraitItem::Fn(function) = item {
                    convert(&mut function.sig, function.default.as_mut());
                }
            }
        }
        _ => return quote!(compile_error!("#[boxed] is for functions, traits and impls");).into(),
    }
    item.into_token_stream().into()
}

fn convert(signature: &mut Signature, body: Option<&mut Block>) {
    if signature.asyncness.take().is_none() {
        return;
    }
    let mut borrows = Borrows(parse_quote!('static));
    borrows.visit_signature_mut(signature);
    let lifetime = borrows.0;
    if lifetime.ident != "static" {
        signature.generics.params.insert(0, parse_quote!(#lifetime));
    }
    let output = match &signature.output {
        ReturnType::Default => quote!(()),
        ReturnType::Type(_, output) => quote!(#output),
    };
    signature.output = parse_quote!(-> ::shoal_common::Boxed<#lifetime, #output>);
    let Some(body) = body else { return };
    // As in an async function, the future owns every argument to its end, also an unused guard.
    let mut moves = Vec::new();
    for (index, input) in signature.inputs.iter_mut().enumerate() {
        moves.push(match input {
            FnArg::Receiver(receiver) => {
                let name = receiver.self_token;
                quote!(let _whole = &#name;)
            }
            FnArg::Typed(input) => {
                let name = format_ident!("argument{index}");
                let pattern: Pat = std::mem::replace(&mut *input.pat, parse_quote!(#name));
                quote!(let #name = #name; let #pattern = #name;)
            }
        });
    }
    let statements = &body.stmts;
    // The `return` that never happens gives the block its type, to which the body's values coerce.
    body.stmts = parse_quote! {
        Box::pin(async move {
            #(#moves)*
            if let Some(never) = None::<#output> {
                return never;
            }
            #(#statements)*
        })
    };
}

/// Names the elided lifetimes of a signature. Holds the future's lifetime.
struct Borrows(Lifetime);

impl VisitMut for Borrows {
    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if lifetime.ident == "_" {
            self.0 = parse_quote!('call);
            *lifetime = self.0.clone();
        }
    }

    fn visit_receiver_mut(&mut self, receiver: &mut syn::Receiver) {
        if let syn::ReceiverKind::Reference(_, lifetime, _) = &mut receiver.kind {
            lifetime.get_or_insert(parse_quote!('_));
        }
        visit_mut::visit_receiver_mut(self, receiver);
    }

    fn visit_type_reference_mut(&mut self, reference: &mut TypeReference) {
        reference.lifetime.get_or_insert(parse_quote!('_));
        visit_mut::visit_type_reference_mut(self, reference);
    }

    // The references in `Fn(&T)` have lifetimes of their own.
    fn visit_parenthesized_generic_arguments_mut(
        &mut self,
        _: &mut syn::ParenthesizedGenericArguments,
    ) {
    }
}
