//! Fills the cache of client packages, so that no test spends its deadline on a download. `.ci/install --all` runs
//! it. A test installs what is missing from this list by itself. `--releases` builds the earlier releases instead.

use ledgermq_jepsen_tests::installation::{go, jars, node, python};
use ledgermq_jepsen_tests::released::{self, FIFTH, FIRST, FOURTH, SECOND, THIRD};

fn main() -> anyhow::Result<()> {
    if std::env::args().any(|argument| argument == "--releases") {
        return [FIRST, SECOND, THIRD, FOURTH, FIFTH]
            .into_iter()
            .try_for_each(|it| released::binary(it).map(drop));
    }
    for folder in ["clients/grpc/python", "clients/remoting/python", "clients/kafka/python", "clients/mqtt"] {
        python(folder)?;
    }
    python("clients/kafka/serializers")?;
    node("clients/grpc/node", "sdk.js")?;
    node("clients/remoting/node", "remoting.js")?;
    node("operations/console", "journeys.js")?;
    node("operations/console", "sign_on.js")?;
    node("clients/frameworks/node", "spanning_sends.js")?;
    node("clients/mqtt", "websocket.js")?;
    go("clients/grpc/go", &["main.go", "push.go"])?;
    go("clients/remoting/go", &["main.go"])?;
    go("operations/keda", &["main.go"])?;
    jars("clients/grpc/java", "5.0.4")?;
    jars("clients/grpc/java", "5.2.0")?;
    jars("clients/remoting/java", "4.9.8")?;
    jars("clients/remoting/java", "5.5.0")?;
    jars("clients/apache-rocketmq", "5.5.0")?;
    Ok(())
}
