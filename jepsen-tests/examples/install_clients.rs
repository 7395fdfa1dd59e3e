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
    for folder in ["python", "python4", "kafka/python", "mqtt"] {
        python(folder)?;
    }
    node("node", "sdk.js")?;
    node("node4", "remoting.js")?;
    node("console", "journeys.js")?;
    node("console", "sign_on.js")?;
    node("frameworks/node", "spanning_sends.js")?;
    node("mqtt", "websocket.js")?;
    go("go", &["main.go", "push.go"])?;
    go("go4", &["main.go"])?;
    go("keda", &["main.go"])?;
    jars("java", "5.0.4")?;
    jars("java", "5.2.0")?;
    jars("java4", "4.9.8")?;
    jars("java4", "5.5.0")?;
    jars("rocketmq", "5.5.0")?;
    Ok(())
}
