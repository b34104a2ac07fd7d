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
    Contributing = "../../../CONTRIBUTING.md";
    Choosing = "../../../docs/choosing.md";
    Connecting = "../../../docs/connecting.md";
    Fenced = "../../../docs/fenced.md";
    Kubernetes = "../../../docs/stores/kubernetes.md";
    Library = "../../../docs/library.md";
    Patterns = "../../../docs/patterns.md";
    Primitives = "../../../docs/primitives.md";
    S3 = "../../../docs/stores/s3.md";
}
