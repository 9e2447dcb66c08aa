//! `#[handlers]` takes the place of `#[tonic::async_trait]` on the implementation of a gRPC service.
//!
//! The methods of `async_trait` have lifetime bounds, under which rustc does not cache its proofs that a type is `Send`.
//! For each method it would walk all types of the manager again, several times. This macro moves the bodies into methods
//! without such bounds.

use std::mem;

use proc_macro::TokenStream;
use quote::{format_ident, quote};
use syn::{Error, FnArg, ImplItem, ItemImpl, PatType, ReturnType, parse_macro_input, parse_quote};

/// Implements a trait that tonic has generated. Each method is `async fn name(&self, request: T) -> R`.
#[proc_macro_attribute]
pub fn handlers(_: TokenStream, item: TokenStream) -> TokenStream {
    expand(parse_macro_input!(item)).unwrap_or_else(|error| error.into_compile_error().into())
}

fn expand(mut service: ItemImpl) -> syn::Result<TokenStream> {
    let mut declarations = Vec::new();
    let mut bodies = Vec::new();
    for item in &mut service.items {
        let ImplItem::Fn(method) = item else { continue };
        let (Some(FnArg::Typed(PatType { pat, ty, .. })), ReturnType::Type(_, output)) =
            (method.sig.inputs.last(), &method.sig.output)
        else {
            return Err(Error::new_spanned(&method.sig, "a handler takes a request and returns a response"));
        };
        let name = &method.sig.ident;
        let inner = format_ident!("__{name}");
        let future = quote!(::futures::future::BoxFuture);
        let attributes = mem::take(&mut method.attrs);
        let statements = &method.block.stmts;

        declarations.push(quote!(fn #inner(&self, request: #ty) -> #future<'_, #output>;));
        bodies.push(quote! {
            #(#attributes)*
            fn #inner(&self, #pat: #ty) -> #future<'_, #output> {
                Box::pin(async move {
                    // Gives the block its type, so that a stream in its result can be coerced.
                    if let Some(never) = None::<#output> { return never; }
                    #(#statements)*
                })
            }
        });
        *method = parse_quote! {
            fn #name<'this: 'call, 'call>(&'this self, request: #ty) -> #future<'call, #output> where Self: 'call {
                self.#inner(request)
            }
        };
    }

    let implementor = &service.self_ty;
    let (implemented, _) =
        service.trait_.as_ref().ok_or_else(|| Error::new_spanned(implementor, "expected a trait"))?;
    let expanded = quote! {
        const _: () = {
            // A subtrait, so that `Self::WatchStream` and the like keep their meaning.
            trait Bodies: #implemented { #(#declarations)* }
            impl Bodies for #implementor { #(#bodies)* }
            #service
        };
    };
    Ok(expanded.into())
}
