//! The console's pages and forms that need no browser.

use super::*;

#[test]
fn a_result_opens_its_own_message_and_a_retention_that_deletes_needs_a_confirmation() {
    let cluster = start(1);
    let http = Http::of(&cluster.nodes[0]);
    for key in ["paid", "refunded"] {
        http.with("Idempotency-Key", "order-7").send(
            "orders",
            &format!("key={key}"),
            format!("body-of-{key}"),
        );
    }
    for key in ["paid", "refunded"] {
        let results = http.get(&format!("/messages?topic=orders&by=key&value={key}")).body;
        let link = results.split('"').find(|part| part.starts_with("message?")).expect("a link");
        let page = http.get(&format!("/{}", link.replace("&amp;", "&"))).body;
        assert!(
            page.contains(&format!("body-of-{key}")) && page.contains("Other records with this ID"),
            "{page}"
        );
    }

    let form = http.with("Content-Type", "application/x-www-form-urlencoded");
    for (typed, expected_ms) in [
        ("1h", "3600000"),
        ("6M", "3600000"),
        ("1ms", "3600000"),
        ("default", "3600000"),
        ("default&older=delete", "259200000"),
        ("1ms&older=delete", "1"),
    ] {
        form.post("/set-retention", format!("name=orders&retention={typed}"));
        assert_eq!(
            http.get("/v1/topics/orders/retention").ok()["parts"][0]["retention_ms"],
            expected_ms,
            "{typed}"
        );
    }
}
