//! Comparisons of fields that are usually empty, for the path of every message.
//!
//! `==` passes the dangling pointer of an empty string to `memcmp`. With AVX-512, glibc loads from it under a mask,
//! and the processor takes some hundred nanoseconds to suppress the fault.

use ledgermq_proto::rocketmq::Resource;

pub(crate) fn same_text(a: &str, b: &str) -> bool {
    if a.is_empty() { b.is_empty() } else { a == b }
}

pub(crate) fn same_resource(a: Option<&Resource>, b: Option<&Resource>) -> bool {
    match (a, b) {
        (Some(Resource { resource_namespace, name }), Some(b)) => {
            *name == b.name && same_text(resource_namespace, &b.resource_namespace)
        }
        (a, b) => a.is_none() && b.is_none(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resources_compare_as_with_the_operator() {
        let resources = [("", ""), ("", "a"), ("", "b"), ("a", "a"), ("b", "a")]
            .map(|(namespace, name)| Resource { resource_namespace: namespace.into(), name: name.into() });
        let all = || resources.iter().map(Some).chain([None]);
        for (a, b) in all().flat_map(|a| all().map(move |b| (a, b))) {
            assert_eq!(same_resource(a, b), a == b, "{a:?} and {b:?}");
        }
    }
}
