//! Compiles the Rust snippets of the README and the manual as doctests. This crate depends on everything they use.

macro_rules! pages {
    ($($name:ident: $path:literal,)*) => {$(
        #[doc = include_str!(concat!("../../../", $path))]
        mod $name {}
    )*};
}

pages! {
    readme: "README.md",

    embedding: "docs/guides/embedding.md",
    queues: "docs/guides/queues.md",
    replication: "docs/guides/replication.md",
}
