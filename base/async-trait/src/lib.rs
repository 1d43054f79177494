//! `#[async_trait]`: async methods for traits that are used as `dyn`. `base/runtime` exports and tests it.
//!
//! The crate `async-trait` gives each argument a lifetime of its own, and adds `where` clauses for them. rustc does not
//! share what it has proved between functions with such clauses, so for each method it walks through all types of the
//! node again, to prove that the future is `Send`. This macro uses one lifetime, and no clause.

use proc_macro::TokenStream;
use quote::{ToTokens as _, format_ident, quote};
use syn::visit_mut::VisitMut;
use syn::{
    Block, FnArg, ImplItem, Item, Lifetime, ReturnType, Signature, TraitItem, Type, TypeReference,
    parse_macro_input, parse_quote,
};

/// Makes the `async fn`s of a trait, or of an implementation of it, return a boxed future that is `Send`.
///
/// As in an `async fn`, the future owns all arguments until it ends.
#[proc_macro_attribute]
pub fn async_trait(_: TokenStream, item: TokenStream) -> TokenStream {
    let mut item = parse_macro_input!(item as Item);
    match &mut item {
        Item::Trait(declaration) => {
            for item in &mut declaration.items {
                if let TraitItem::Fn(method) = item {
                    box_future(&mut method.sig, method.default.as_mut());
                }
            }
        }
        Item::Impl(implementation) => {
            for item in &mut implementation.items {
                if let ImplItem::Fn(method) = item {
                    box_future(&mut method.sig, Some(&mut method.block));
                }
            }
        }
        other => {
            return syn::Error::new_spanned(other, "expected a trait or an `impl`").to_compile_error().into();
        }
    }
    item.into_token_stream().into()
}

fn box_future(signature: &mut Signature, body: Option<&mut Block>) {
    if signature.asyncness.take().is_none() {
        return;
    }
    let lifetime: Lifetime = parse_quote!('future);
    let output: Type = match &signature.output {
        ReturnType::Default => parse_quote!(()),
        ReturnType::Type(_, output) => (**output).clone(),
    };
    signature.generics.params.insert(0, parse_quote!(#lifetime));
    signature.output = parse_quote! {
        -> ::core::pin::Pin<::std::boxed::Box<dyn ::core::future::Future<Output = #output> + Send + #lifetime>>
    };
    for input in &mut signature.inputs {
        match input {
            FnArg::Receiver(receiver) => {
                if let Some((_, own)) = &mut receiver.reference {
                    *own = Some(lifetime.clone());
                }
            }
            FnArg::Typed(argument) => NameLifetimes(&lifetime).visit_type_mut(&mut argument.ty),
        }
    }
    let Some(body) = body else { return };
    // An `async move` block alone would take only the arguments, or their fields, that it uses.
    let mut arguments = Vec::new();
    for (number, input) in signature.inputs.iter_mut().enumerate() {
        arguments.push(match input {
            FnArg::Receiver(receiver) => {
                let receiver = receiver.self_token;
                quote!(let _ = &#receiver;)
            }
            FnArg::Typed(argument) => {
                let (outer, inner) = (format_ident!("__argument{number}"), format_ident!("__owned{number}"));
                let pattern = std::mem::replace(&mut *argument.pat, parse_quote!(#outer));
                quote!(let #inner = #outer; let #pattern = #inner;)
            }
        });
    }
    *body = parse_quote!({
        ::std::boxed::Box::pin(async move {
            // Gives the block its type before the first `return` or `?` of the body.
            if let ::core::option::Option::Some(output) = ::core::option::Option::None::<#output> {
                return output;
            }
            #(#arguments)*
            let __output: #output = #body;
            #[allow(unreachable_code, reason = "a body may never end")]
            __output
        })
    });
}

/// Names the lifetimes that an argument leaves out.
struct NameLifetimes<'a>(&'a Lifetime);

impl VisitMut for NameLifetimes<'_> {
    /// Lifetimes behind a reference outlive it, and stay as they are.
    fn visit_type_reference_mut(&mut self, reference: &mut TypeReference) {
        reference.lifetime.get_or_insert_with(|| self.0.clone());
    }

    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if lifetime.ident == "_" {
            lifetime.clone_from(self.0);
        }
    }

    /// The lifetimes in `Fn(&T)` belong to each call.
    fn visit_parenthesized_generic_arguments_mut(&mut self, _: &mut syn::ParenthesizedGenericArguments) {}
}
