//! The anomalies of try-confirm-cancel, each forced in a fixed order, and the teller's input checks.

use ledgermq_client::{Message, Outcome, ReceivedHalf};
use serde_json::{Value, json};

use crate::support::bank::{Bank, number};
use crate::support::eventually;

fn transfer(id: i64, timeout_ms: u64) -> Value {
    json!({"id": id, "protocol": "tcc", "account": 1, "member": 1, "amount": 10 * id, "timeout_ms": timeout_ms})
}

async fn submit(bank: &Bank, transfers: &[Value]) -> bool {
    bank.start_transfers(transfers).wait().await.unwrap().success()
}

async fn until_state(bank: &Bank, id: i64, states: &str) {
    let query = format!("SELECT count(*) FROM transfers WHERE id = {id} AND state IN ({states})");
    eventually(&query, async || number(&bank.accounts, &query).await == 1).await;
}

/// Sends a step as a new message, and waits until its service has applied it.
async fn inject(bank: &Bank, step: &str, transfer: &Value) {
    let (client, body) = (bank.cluster.client(), json!({"step": step, "transfer": transfer}).to_string());
    let (database, id) = if step == "timed_out" {
        let message = Message::new("bank-timeouts", body).delay(std::time::Duration::ZERO);
        (&bank.accounts, client.producer().send(message).await.unwrap().message_id)
    } else {
        let producer = client.transactional_producer(["bank-commands"], |_: &ReceivedHalf| Outcome::Unknown);
        let half = producer.send(Message::new("bank-commands", body)).await.unwrap();
        half.commit().await.unwrap();
        (&bank.members, half.receipt.message_id.clone())
    };
    let query = format!(
        "SELECT count(*) FROM ledgermq.received_messages WHERE message_id = '{id}' AND length(body_md5) = 16"
    );
    eventually(step, async || number(database, &query).await == 1).await;
}

#[tokio::test]
async fn timeouts_empty_cancels_late_tries_and_repeated_steps_move_no_money() {
    let Some(bank) = Bank::set_up().await else { return };
    let (timed_out, confirmed) = (transfer(1, 500), transfer(2, 3_600_000));

    // The member service is down, so the first transfer times out. The second keeps its amount on hold.
    assert!(submit(&bank, &[timed_out.clone(), confirmed.clone()]).await);
    assert_eq!(number(&bank.accounts, "SELECT sum(held) FROM accounts").await, 30);
    let _accounts = bank.start("accounts");
    until_state(&bank, 1, "'cancelling'").await;
    assert_eq!(number(&bank.accounts, "SELECT sum(held) FROM accounts").await, 20);
    let _members = bank.start("members");
    until_state(&bank, 1, "'cancelled'").await;
    until_state(&bank, 2, "'completed'").await;

    // An empty cancel, and then a late try.
    let overtaken = transfer(3, 1);
    inject(&bank, "cancel", &overtaken).await;
    inject(&bank, "try", &overtaken).await;
    until_state(&bank, 3, "'cancelled'").await;

    // Repeated steps, and a timeout after the decision.
    for step in ["try", "confirm", "timed_out"] {
        inject(&bank, step, &confirmed).await;
    }
    for step in ["cancel", "try", "timed_out"] {
        inject(&bank, step, &timed_out).await;
    }

    // A timeout that overtakes the start of its transfer.
    let unstarted = transfer(4, 1);
    inject(&bank, "timed_out", &unstarted).await;
    assert!(submit(&bank, &[unstarted, confirmed]).await);

    assert!(!submit(&bank, &[transfer(2, 5)]).await);
    assert_eq!(bank.logged("a different transfer already has the id 2"), 1);
    assert!(!submit(&bank, &[transfer(5, 1), transfer(-1, 1)]).await);
    assert_eq!((bank.logged("line 2"), bank.logged("amount is -10; it must be at least 1")), (1, 1));

    assert!(bank.start("setup").wait().await.unwrap().success(), "setup can be repeated");
    let expected =
        "cancelled transfers: 3\ncompleted transfers: 1\naccounts: 99999980\nmembers: 20\ntotal: 100000000\n";
    assert_eq!(bank.audit().await, expected);
    assert_eq!(number(&bank.accounts, "SELECT sum(held) FROM accounts").await, 0);
    assert_eq!(number(&bank.members, "SELECT sum(reserved) FROM members").await, 0);
}
