//! The `#[test]` of `tests/harness`, which replaces the built-in one.

use proc_macro::TokenStream;
use quote::quote;
use syn::{ItemFn, MetaNameValue, parse_macro_input};

/// Registers a function as a test. Takes `#[ignore = "reason"]` and `#[should_panic(expected = "text")]` below it.
#[proc_macro_attribute]
pub fn test(_arguments: TokenStream, function: TokenStream) -> TokenStream {
    register(parse_macro_input!(function)).unwrap_or_else(|error| error.into_compile_error().into())
}

fn register(mut function: ItemFn) -> syn::Result<TokenStream> {
    let mut take = |name| function.attrs.extract_if(.., |attribute| attribute.path().is_ident(name)).next();
    let ignore = take("ignore").map(|attribute| attribute.meta.require_name_value().cloned()).transpose()?;
    let should_panic = take("should_panic").map(|attribute| attribute.parse_args()).transpose()?;
    let [ignore, should_panic] = [ignore, should_panic].map(|setting| match setting {
        Some(MetaNameValue { value, .. }) => quote!(Some(#value)),
        None => quote!(None),
    });
    let name = &function.sig.ident;
    let registered = quote! {
        #[allow(clippy::unwrap_used, reason = "as clippy.toml allows it to the tests that clippy recognises")]
        #function

        inventory::submit!(crate::harness::Test {
            path: concat!(module_path!(), "::", stringify!(#name)),
            ignore: #ignore,
            should_panic: #should_panic,
            body: || std::process::Termination::report(#name()),
        });
    };
    Ok(registered.into())
}
