//! Tells the crate its own optimisation level, for `IS_OPTIMISED`.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-env=LEDGERMQ_OPT_LEVEL={}", std::env::var("OPT_LEVEL").unwrap_or_default());
}
