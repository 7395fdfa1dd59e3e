//! What it costs to know whose a request is and whether he may:
//! `cargo run --release -p ledgermq-access --example permit_cost`.

use std::hint::black_box;
use std::time::Instant;

use ledgermq_access::signature::{grpc_header, of_grpc};
use ledgermq_access::{
    Actions, Credential, Keys, Need, Resource, ResourceKind, Rule, User, UserKind, UserStatus, Users,
};

const SECRET: &str = "12345678";
const TIME: &str = "20261220T180000Z";
const REQUESTS: u32 = 200_000;

fn main() {
    for rules in [1, 1_000] {
        let keys = Keys::parse("a key of more than thirty-two characters").expect("a key");
        let rule = |number: usize| Rule {
            resource: Resource::parse(&format!("Topic:orders-{number}{}", "*".repeat(number % 2)))
                .expect("legal"),
            actions: Actions::PUB,
            sources: Vec::new(),
            allows: true,
            is_legacy: false,
        };
        let alice = User {
            name: "alice".to_owned(),
            kind: UserKind::Normal,
            status: UserStatus::Enabled,
            secret: keys.seal("alice", SECRET).expect("sealed"),
            custom: (0..rules).map(rule).collect(),
            default: Vec::new(),
        };
        let users = Users::new([&alice], &keys);
        let header = grpc_header("alice", SECRET, TIME);
        let topic = format!("orders-{}", rules / 2);
        let send = Need::of(ResourceKind::Topic, &topic, Actions::PUB);
        let began = Instant::now();
        for _ in 0..REQUESTS {
            let claim = of_grpc(black_box(&header), TIME).expect("readable").expect("somebody");
            let user = users.authenticate(&Credential::Signature(claim)).expect("right");
            assert!(users.judge(&*user, &send, None).allows());
        }
        println!("{rules} rules: {:?} a request", began.elapsed() / REQUESTS);
    }
}
