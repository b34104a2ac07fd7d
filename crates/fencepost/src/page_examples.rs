//! Compiles and runs the Rust examples of the manual as documentation tests.

macro_rules! pages {
    ($($page:ident = $path:literal;)+) => {$(
        #[cfg(doctest)]
        #[doc = include_str!($path)]
        struct $page;
    )+};
}

pages! {
    Readme = "../../../README.md";
    AddingAStore = "../../../docs/contributing/adding-a-store.md";
    Advice = "../../../docs/reference/advice.md";
    Connecting = "../../../docs/operations/connecting.md";
    Library = "../../../docs/languages/rust.md";
    Patterns = "../../../docs/guides/patterns-without-a-lock.md";
    Primitives = "../../../docs/reference/primitives.md";
    S3 = "../../../docs/stores/s3.md";
}
