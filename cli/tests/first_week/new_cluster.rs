use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;
use std::time::Instant;

use crate::{PATIENCE, Running, Shell};

#[test]
fn nothing_is_overwritten_selected_or_left_readable() {
    let shell = Shell::new();
    let printed = shell.run("config new --nodes mq1,MQ2.example.com,10.0.0.3");
    assert!(printed.contains("ledgermq context select main"), "{printed}");
    shell.fails("context show", "no context is selected");
    let secret = shell.read("ledgermq-cluster/admin-secret");
    assert!(!printed.contains(secret.trim()));
    for path in
        ["", "admin-secret", "authority/ca.key", "mq1", "mq2.example.com/tls.key", "10.0.0.3/access-key"]
    {
        let mode = shell.path("ledgermq-cluster").join(path).metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0, "{path}");
    }
    shell.fails("config new --nodes a,b,c --name other", "never overwritten");
    shell.fails("config new --nodes a,b,c --out other", "context main exists");
    assert_eq!(shell.read("ledgermq-cluster/admin-secret"), secret);
    for (nodes, reason) in [
        ("a,b,A", "twice"),
        ("a,127.0.0.1,c", "loopback"),
        ("a:8081", "without a scheme or a port"),
        ("a,../b", "host name"),
        ("a;b", "host name"),
        ("0.0.0.0", "others reach"),
        ("authority,b,c", "authority"),
    ] {
        shell.fails(&format!("config new --nodes {nodes} --name other --out other"), reason);
    }
    assert!(!shell.path("other").exists() && !shell.run("context list").contains("other"));
}

#[test]
fn the_cluster_works_with_its_context_and_names_what_a_command_lacks() {
    let shell = Shell::new();
    // The ports are fixed, so the addresses must be this test's own.
    let [.., high, low] = std::process::id().to_be_bytes();
    let hosts = [1, 2, 3].map(|node| format!("127.{}.{low}.{node}", high | 0x80));
    let first = &hosts[0];
    shell.run(&format!("config new --nodes {} --out c", hosts.join(",")));
    shell.run(&format!("config certificate {first} --cluster c --out renewed"));
    for file in ["tls.pem", "tls.key"] {
        std::fs::rename(shell.path("renewed").join(file), shell.path(format!("c/{first}/{file}"))).unwrap();
    }
    let _brokers = hosts.each_ref().map(|host| {
        let options = format!(
            "--config c/{host}/broker.toml --set storage.segment_size_bytes=33554432 \
             --set raft.election_timeout_min_ms=2000 --set raft.election_timeout_max_ms=4000"
        );
        shell.run(&format!("config check c/{host}/broker.toml"));
        if host == first {
            shell.run(&format!("init {options}"));
        }
        Running(shell.command(&format!("broker {options}")).stderr(Stdio::null()).spawn().unwrap())
    });
    let deadline = Instant::now() + PATIENCE;
    for host in &hosts {
        while !shell.pipe(b"", &format!("health --endpoint http://{host}:8083")).is_success {
            assert!(Instant::now() < deadline, "{host} is not ready");
        }
    }
    shell.run("context select main");
    shell.run("topic create orders");
    shell.run("send --topic orders --body hello");
    assert_eq!(shell.run("tail orders --from oldest --count 1"), "hello\n");

    let list = format!("topic list --timeout 10m --endpoint {first}:8081");
    shell.fails(&list, "--tls-ca");
    shell.fails(&format!("{list} --tls-ca c/ca.pem"), "no user is named");
    shell.run("config new --nodes a,b,c --name other --out other");
    shell.fails(&format!("{list} --tls-ca other/ca.pem"), "the cluster's authority");
    let bundle = format!("\u{feff}{}\u{feff}{}", shell.read("other/ca.pem"), shell.read("c/ca.pem"));
    shell.write("bundle.pem", bundle.replace('\n', "\r\n"));
    let signed = format!(
        "whoami --endpoint https://{first}:8081/ --access-key admin --secret-key-file c/admin-secret"
    );
    shell.run(&format!("{signed} --tls-ca bundle.pem"));
    // A scheme never means an unverified server.
    shell.fails(&signed, "--tls-ca");
}
