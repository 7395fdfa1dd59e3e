//! The move between clusters as docs/build/migration.md describes it: `import-config`, `relay` and `relay --verify`, from a
//! real RocketMQ and between LedgerMQ clusters.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ledgermq_client::{Client, ClientOptions, Credentials, Message, PullOptions, Queue};
use ledgermq_cluster::Remoting;
use ledgermq_jepsen_tests::bed::{Bed, binary};
use ledgermq_jepsen_tests::installation;
use ledgermq_jepsen_tests::kill::kill_and_restart_leader;
use ledgermq_jepsen_tests::rocketmq::RocketMq;
use ledgermq_jepsen_tests::users::{administrator, environment};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

const TOPIC: &str = "orders";
const COUNT: usize = 600;
/// How far the consumer group has come in each queue.
const CONSUMED: u64 = 40;
const LEVEL_WITHIN: Duration = Duration::from_secs(90);

async fn named(name: &str, brokers: u64) -> Result<(Bed, Client)> {
    let bed = Bed::make(|plan| {
        plan.brokers = brokers;
        plan.remoting = Remoting::Free;
        plan.administrator = Some(administrator());
        plan.broker_settings = vec![format!("cluster.name={name}")];
    })
    .await?;
    bed.admin(&["topic", "create", TOPIC, "--queues", "3"])?;
    let options = ClientOptions { credentials: Some(administrator()), ..ClientOptions::default() };
    let client = Client::connect(&bed.cluster.broker_access_points(), options).await?;
    Ok((bed, client))
}

async fn send(client: &Client, bodies: impl Iterator<Item = String>) -> Result<()> {
    let producer = client.producer();
    for body in bodies {
        producer.send(Message::new(TOPIC, body)).await?;
    }
    Ok(())
}

/// The bodies of each queue in their order, by its number.
async fn bodies(client: &Client) -> Result<BTreeMap<u32, Vec<String>>> {
    let reader = client.pull_consumer(PullOptions::new("readers").await_duration(Duration::ZERO));
    let mut all = BTreeMap::new();
    for queue in reader.queues(TOPIC).await? {
        let (mut bodies, mut next) = (Vec::new(), 0);
        loop {
            let pulled = reader.pull(&queue, next, 32).await?;
            if pulled.messages.is_empty() && pulled.next_offset == next {
                break;
            }
            next = pulled.next_offset;
            for pulled in pulled.messages {
                bodies.push(String::from_utf8(pulled.body.to_vec())?);
            }
        }
        all.insert(queue.id, bodies);
    }
    Ok(all)
}

fn relay(from: &Bed, to: &Bed, more: &[&str]) -> Result<Child> {
    spawn_relay(from, to, &[&["--until-level"], more].concat())
}

fn spawn_relay(from: &Bed, to: &Bed, more: &[&str]) -> Result<Child> {
    let servers = |bed: &Bed| bed.cluster.remoting_nameservers();
    let mut command = Command::new(binary()?);
    command.args(["relay", "--topic", TOPIC, "--from", &servers(from), "--to", &servers(to)]);
    let Credentials { access_key, secret_key } = administrator();
    let secret = to.cluster.dir().join("secret");
    std::fs::write(&secret, secret_key)?;
    for side in ["from", "to"] {
        command.args([
            format!("--{side}-access-key"),
            access_key.clone(),
            format!("--{side}-secret-key-file"),
        ]);
        command.arg(&secret);
    }
    Ok(command.args(more).stdout(Stdio::piped()).kill_on_drop(true).spawn()?)
}

async fn ended(relay: Child) -> Result<String> {
    let output =
        tokio::time::timeout(LEVEL_WITHIN, relay.wait_with_output()).await.context("still copying")??;
    ensure!(output.status.success(), "{}", output.status);
    Ok(String::from_utf8(output.stdout)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_moves_with_its_order_and_its_consumers_and_nothing_comes_back() -> Result<()> {
    let (old, at_old) = named("old", 1).await?;
    let (mut new, at_new) = named("new", 3).await?;
    // The destination has messages of its own before.
    send(&at_new, (0..9).map(|number| format!("new-{number}"))).await?;
    send(&at_old, (0..COUNT).map(|number| format!("old-{number}"))).await?;
    let billing = at_old.pull_consumer(PullOptions::new("billing"));
    let queues: Vec<Queue> = billing.queues(TOPIC).await?;
    for queue in &queues {
        billing.commit(queue, CONSUMED).await?;
    }
    let (before, own) = (bodies(&at_old).await?, bodies(&at_new).await?);

    let running = relay(&old, &new, &["--group", "billing"])?;
    println!("{:?}", kill_and_restart_leader(&mut new).await?);
    println!("{}", ended(running).await?);
    let after = bodies(&at_new).await?;
    for (queue, sent) in &before {
        let expected: Vec<&String> = own[queue].iter().chain(sent).collect();
        ensure!(after[queue].iter().collect::<Vec<_>>() == expected, "queue {queue}: {:?}", after[queue]);
    }
    let billing = at_new.pull_consumer(PullOptions::new("billing"));
    for queue in billing.queues(TOPIC).await? {
        let place = own[&queue.id].len() as u64 + CONSUMED;
        ensure!(billing.committed(&queue).await? == Some(place), "queue {} is not at {place}", queue.id);
    }

    println!("{}", ended(spawn_relay(&old, &new, &["--verify", "--group", "billing"])?).await?);

    // The way back: what came from there stays where it is, and a second run has nothing to do.
    for _ in 0..2 {
        println!("{}", ended(relay(&new, &old, &[])?).await?);
    }
    let back = bodies(&at_old).await?;
    for (queue, sent) in &before {
        let expected: Vec<&String> = sent.iter().chain(&own[queue]).collect();
        ensure!(back[queue].iter().collect::<Vec<_>>() == expected, "queue {queue}: {:?}", back[queue]);
    }
    old.passed().await?;
    new.passed().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clusters_of_one_name_are_told_apart_and_new_queues_are_copied() -> Result<()> {
    let ((first, at_first), (second, at_second), (third, at_third)) =
        tokio::try_join!(named("same", 1), named("same", 1), named("same", 1))?;
    send(&at_first, (0..9).map(|number| format!("early-{number}"))).await?;
    let running = spawn_relay(&first, &second, &[])?;
    until_equal(&at_first, &at_second).await?;
    for bed in [&second, &third, &first] {
        bed.admin(&["topic", "update", TOPIC, "--queues", "4"])?;
    }
    send(&at_first, (0..12).map(|number| format!("late-{number}"))).await?;
    ensure!(!bodies(&at_first).await?[&3].is_empty(), "the new queue got no message");
    until_equal(&at_first, &at_second).await?;
    drop(running);

    let refuted = spawn_relay(&first, &third, &["--verify"])?.wait_with_output().await?;
    let said = String::from_utf8(refuted.stdout)?;
    ensure!(!refuted.status.success() && said.contains("missing at the destination: 21"), "{said}");
    // A second move, and a move that closes the circle.
    ended(relay(&second, &third, &[])?).await?;
    ensure!(bodies(&at_third).await? == bodies(&at_first).await?);
    let said = ended(relay(&third, &first, &[])?).await?;
    ensure!(
        said.contains("copied 0 messages")
            && said.contains("21 skipped because they originated at the destination"),
        "{said}"
    );
    // The checkpoint that the first relay has left does not count for another destination.
    third.admin(&["--yes", "topic", "delete", TOPIC])?;
    third.admin(&["topic", "create", TOPIC, "--queues", "4"])?;
    ended(relay(&first, &third, &[])?).await?;
    ended(spawn_relay(&first, &third, &["--verify"])?).await?;
    first.passed().await?;
    second.passed().await?;
    third.passed().await
}

async fn until_equal(one: &Client, other: &Client) -> Result<()> {
    let mut ticks = tokio::time::interval(Duration::from_millis(100));
    let equal = async {
        while bodies(one).await? != bodies(other).await? {
            ticks.tick().await;
        }
        Ok(())
    };
    tokio::time::timeout(LEVEL_WITHIN, equal).await.context("the clusters still differ")?
}

/// Whether the command succeeded, and all that it printed.
async fn ledgermq(arguments: &[&str]) -> Result<(bool, String)> {
    let mut command = Command::new(binary()?);
    let output = command.args(arguments).envs(environment(&administrator())).kill_on_drop(true).output();
    let output = tokio::time::timeout(LEVEL_WITHIN, output).await.context("still running")??;
    let said = String::from_utf8([output.stdout, output.stderr].concat())?;
    println!("$ ledgermq {}\n{said}", arguments.join(" "));
    Ok((output.status.success(), said))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn imported_accounts_may_do_what_they_could_do_and_no_more() -> Result<()> {
    let (bed, _) = named("new", 1).await?;
    let (file, endpoint) = (bed.cluster.dir().join("plain_acl.yml"), bed.cluster.broker_access_points());
    let acl = "accounts:\n- accessKey: shop-user\n  secretKey: 12345678\n  defaultTopicPerm: SUB\n  \
               topicPerms: [orders=PUB, salaries=DENY]\n  groupPerms: [billing=SUB]\n";
    let import = ["import-config", "--endpoint", &endpoint, &file.display().to_string()];
    std::fs::write(&file, acl)?;
    for result in ["created", "already exists"] {
        let (is_success, said) = ledgermq(&import).await?;
        ensure!(is_success && said.contains(result) && !said.contains("12345678"), "{said}");
    }
    // A user that exists is not changed.
    std::fs::write(&file, acl.replace("DENY", "PUB"))?;
    ensure!(!ledgermq(&import).await?.0);
    for (action, resource, is_allowed) in [
        ("Pub", "Topic:orders", true),
        ("Sub", "Topic:orders", false),
        ("Sub", "Topic:other", true),
        ("Pub", "Topic:other", false),
        ("Sub", "Topic:salaries", false),
        ("Pub", "Topic:salaries", false),
        ("Sub", "Group:billing", true),
        ("Sub", "Group:other", false),
    ] {
        ensure!(
            bed.admin(&["acl", "test", "shop-user", action, resource])?["allowed"] == is_allowed,
            "{action} {resource}"
        );
    }
    let credentials =
        Some(Credentials { access_key: "shop-user".to_owned(), secret_key: "12345678".to_owned() });
    let shop = Client::connect(&endpoint, ClientOptions { credentials, ..ClientOptions::default() }).await?;
    send(&shop, ["signed".to_owned()].into_iter()).await?;
    bed.passed().await
}

/// `clients/apache-rocketmq/Moving.java`.
struct Application {
    _child: Child,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
    /// Key and reconsume times of each delivery.
    received: Vec<(String, u32)>,
}

impl Application {
    fn start(release: &str, home: &std::path::Path) -> Result<Self> {
        let jars = installation::jars("clients/apache-rocketmq", release)?.context("no Java")?;
        let classes = installation::classes("clients/apache-rocketmq", &jars, &["Moving"])?;
        let mut child = Command::new("java")
            .args(["-XX:TieredStopAtLevel=1", &format!("-Duser.home={}", home.display())])
            .args(["-cp", &format!("{}:{}/*", classes.display(), jars.display()), "Moving"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let (input, output) = child.stdin.take().zip(child.stdout.take()).context("both are piped")?;
        Ok(Self { _child: child, input, output: BufReader::new(output).lines(), received: Vec::new() })
    }

    /// Whether the next line ends a command.
    async fn read(&mut self) -> Result<bool> {
        let line = tokio::time::timeout(LEVEL_WITHIN, self.output.next_line()).await;
        let line =
            line.with_context(|| format!("received only {:?}", self.received))??.context("Java ended")?;
        if let ["got", topic, key, times] = line.split(' ').collect::<Vec<_>>()[..] {
            ensure!(topic == TOPIC, "{line}");
            self.received.push((key.to_owned(), times.parse()?));
        }
        Ok(line == "done")
    }

    async fn run(&mut self, command: &str) -> Result<()> {
        self.input.write_all(format!("{command}\n").as_bytes()).await?;
        while !self.read().await? {}
        Ok(())
    }

    async fn receive(&mut self, keys: &str) -> Result<()> {
        while !keys.split(' ').all(|key| self.received.iter().any(|(received, _)| received == key)) {
            self.read().await?;
        }
        Ok(())
    }
}

/// `ROCKETMQ_RELEASE=4.9.7` runs it against that release.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_group_leaves_rocketmq_with_its_retries_dead_letters_and_an_open_transaction() -> Result<()>
{
    let release = std::env::var("ROCKETMQ_RELEASE").unwrap_or_else(|_| "5.5.0".to_owned());
    let folder = tempfile::tempdir()?;
    let store = folder.path().join("store").display().to_string();
    let root = format!("storePathRootDir={store}");
    let settings = [
        root.as_str(),
        "transactionCheckInterval=1000",
        "transactionTimeOut=500",
        "transactionCheckMax=1000",
    ];
    let Some(old) = RocketMq::start(&release, &settings)? else { return Ok(()) };
    let mut application = Application::start(&release, folder.path())?;
    let new = Bed::make(|plan| {
        plan.brokers = 1;
        plan.remoting = Remoting::Free;
    })
    .await?;
    let (from, to) = (&old.name_server, new.cluster.remoting_nameservers());

    const CONSUMED: &str = "a b retried c dead d e f";
    application.run(&format!("send {from} {CONSUMED}")).await?;
    application.run(&format!("begin {from} committed-late")).await?;
    application.run(&format!("consume {from} failing")).await?;
    application.receive(CONSUMED).await?;
    let endpoint = new.cluster.broker_access_points();
    let (is_success, said) = ledgermq(&["import-config", "--endpoint", &endpoint, &store]).await?;
    ensure!(is_success, "{said}");
    application.run("stop").await?;
    application.run(&format!("send {from} g h")).await?;

    let relay = |mode| ["relay", mode, "--from", from, "--to", &to, "--topic", TOPIC, "--group", "billing"];
    let (is_success, said) = ledgermq(&relay("--until-level")).await?;
    ensure!(!is_success && said.contains("in open transactions") && !said.contains(" 0 left"), "{said}");
    ensure!(!ledgermq(&relay("--verify")).await?.0);
    application.run("commit").await?;
    let level = async {
        // RocketMQ may commit a transaction once more for a check that was in flight.
        while !ledgermq(&relay("--until-level")).await?.1.contains(" 0 left")
            || !ledgermq(&relay("--verify")).await?.0
        {}
        anyhow::Ok(())
    };
    tokio::time::timeout(LEVEL_WITHIN, level).await.context("messages stay pending")??;

    application.received.clear();
    application.run(&format!("consume {to} working")).await?;
    application.run(&format!("send {to} i j")).await?;
    application.receive("committed-late g h i j retried").await?;
    application.run("stop").await?;
    application.received.retain(|(key, _)| key != "committed-late");
    ensure!(application.received.len() == 5, "{:?}", application.received);
    ensure!(application.received.iter().all(|(key, times)| (key == "retried") == (*times > 0)));
    let letters = new.admin(&["dlq", "list", "billing"])?.to_string();
    ensure!(letters.contains("\"dead\""), "{letters}");
    new.passed().await
}
