//! The attribute that `dfnode_base` exports as `compiled_once`.
//!
//! `async-trait` and `async-recursion` box futures too, but add a `where` clause for each reference. The compiler then
//! proves anew in each function that a whole node is `Send`, which costs more time than the box saves.

use proc_macro::TokenStream;
use quote::{ToTokens as _, quote};
use syn::visit_mut::{self, VisitMut};
use syn::{
    Ident, ItemFn, Lifetime, Receiver, ReceiverKind, ReturnType, TypeReference, parse_macro_input,
    parse_quote,
};

/// Makes an async function without type parameters return a boxed future, so that its own crate compiles it. Otherwise
/// every crate that awaits it compiles it again, with all that it awaits. A call costs an allocation.
///
/// - The body becomes an `async move` block, so an argument that it does not use is dropped at once.
/// - The future is `Send`. With `compiled_once(Sync)` it is `Sync` too, as some of the public libraries' futures are.
/// - The signature changes, so a documented function of those libraries stays as it is, and calls such a function.
#[proc_macro_attribute]
pub fn compiled_once(bound: TokenStream, function: TokenStream) -> TokenStream {
    let bound = parse_macro_input!(bound as Option<Ident>).into_iter();
    let mut function = parse_macro_input!(function as ItemFn);
    let signature = &mut function.sig;
    let mut elided = ElidedLifetimeNamer(parse_quote!('future));
    elided.visit_signature_mut(signature);
    let ElidedLifetimeNamer(lifetime) = elided;
    let output = match &signature.output {
        ReturnType::Default => quote!(()),
        ReturnType::Type(_, output) => quote!(#output),
    };
    signature.asyncness = None;
    signature.generics.params.push(parse_quote!(#lifetime));
    signature.output = parse_quote! {
        -> ::std::pin::Pin<Box<dyn Future<Output = #output> + Send #(+ #bound)* + #lifetime>>
    };
    let body = &function.block;
    function.block.stmts = parse_quote!(Box::pin(async move #body));
    function.into_token_stream().into()
}

/// Gives all elided lifetimes one name.
struct ElidedLifetimeNamer(Lifetime);

impl VisitMut for ElidedLifetimeNamer {
    fn visit_receiver_mut(&mut self, receiver: &mut Receiver) {
        if let ReceiverKind::Reference(_, lifetime, _) = &mut receiver.kind {
            lifetime.get_or_insert_with(|| self.0.clone());
        }
        visit_mut::visit_receiver_mut(self, receiver);
    }

    fn visit_type_reference_mut(&mut self, reference: &mut TypeReference) {
        reference.lifetime.get_or_insert_with(|| self.0.clone());
        self.visit_type_mut(&mut reference.elem);
    }

    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if lifetime.ident == "_" {
            lifetime.clone_from(&self.0);
        }
    }
}
