use std::os::unix::fs::PermissionsExt as _;

use ledgermq::cluster::Member::Broker;
use ledgermq_client::{Client, ClientOptions, Credentials};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::change_user_request::Change;

use crate::Shell;

fn root() -> Option<Credentials> {
    Some(Credentials { access_key: "root".to_owned(), secret_key: "root-secret".to_owned() })
}

#[tokio::test]
async fn a_context_gives_its_credentials_only_to_its_own_endpoint() {
    let mut shell = Shell::new();
    let cluster = shell.start(|plan| plan.administrator = root(), |_| {}).await;
    let endpoint = cluster.access_point(Broker(1)).unwrap();
    shell.write("secret", "root-secret\n");
    let add =
        format!("context add prod --endpoint grpc://{endpoint} --access-key root --secret-key-file secret");
    shell.run(&add);
    shell.fails(&add, "--replace");
    std::fs::remove_file(shell.path("secret")).unwrap();
    let mode = shell.path(".config/ledgermq/contexts/prod.toml").metadata().unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    shell.fails("context show", "no context is selected");
    shell.run("topic create orders --context prod");

    shell.run("context select prod");
    assert!(shell.run("topic list").contains("orders") && shell.run("admin topic list").contains("orders"));
    for shown in ["context list", "context list --json", "context show", "context show prod --json"] {
        let shown = shell.run(shown);
        assert!(shown.contains("user root") && !shown.contains("root-secret"), "{shown}");
    }
    shell
        .write("subscriptionGroup.json", r#"{"subscriptionGroupTable":{"billing":{"groupName":"billing"}}}"#);
    shell.fails("import-config subscriptionGroup.json --to 127.0.0.1:1", "not sent to --to");
    let anonymous = shell.pipe(b"", &format!("topic list --endpoint {endpoint}"));
    assert!(!anonymous.is_success && anonymous.errors.contains("no user is named"), "{anonymous:?}");
    shell.variables = vec![("LEDGERMQ_ENDPOINT", endpoint)];
    shell.fails("topic list", "no user is named");
    shell.fails("topic list --context prod", "use one of them");

    shell.variables = vec![("LEDGERMQ_CONTEXT", "test".to_owned())];
    shell.fails("topic list", "there is no context test");
    shell.variables.clear();
    assert!(shell.run("context remove prod").contains("no context is selected"));
}

#[test]
fn a_damaged_context_is_named_without_its_secret() {
    let mut shell = Shell::new();
    shell.variables = vec![("LEDGERMQ_SECRET_KEY", "12345678".to_owned())];
    for name in ["good", "bad"] {
        shell.run(&format!("context add {name} --endpoint a:1 --access-key me"));
    }
    shell.fails("context add ../up --endpoint a:1", "invalid");
    shell.fails("context add portless --endpoint a", "host:port");
    let file = ".config/ledgermq/contexts/bad.toml";
    let text = shell.read(file);
    shell.write(file, format!("\u{feff}{}", text.replace('\n', "\r\n")));
    assert!(shell.run("context show bad").contains("user me"));
    shell.write(file, text.replace("\"12345678\"", "12345678"));
    assert!(!shell.fails("topic list --context bad", "bad.toml: line 3").contains("12345678"));
    let listed = shell.pipe(b"", "context list");
    assert!(!listed.is_success && listed.output.contains("good"), "{listed:?}");
}

#[tokio::test]
async fn a_byte_order_mark_is_no_part_of_a_secret_and_locks_out_no_earlier_user() {
    let mut shell = Shell::new();
    let cluster = shell.start(|plan| plan.administrator = root(), |_| {}).await;
    let endpoint = cluster.access_point(Broker(1)).unwrap();
    shell.variables = vec![("LEDGERMQ_ENDPOINT", endpoint.clone())];
    let utf16 =
        |text: &str| Vec::from_iter(format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes));
    shell.write("root", utf16("root-secret\r\n"));
    shell.write("marked", "\u{feff}shop-secret\r\n");
    shell.write("plain", "shop-secret");
    shell.run("user create shop --password-file marked --access-key root --secret-key-file root");

    // As release 0.5.0 stored it.
    let options = ClientOptions { credentials: root(), ..ClientOptions::default() };
    let create = wire::CreateUser { password: "\u{feff}shop-secret".to_owned(), user_type: String::new() };
    let request = wire::ChangeUserRequest {
        username: "old".to_owned(),
        change: Some(Change::Create(create)),
        ..Default::default()
    };
    Client::connect(&endpoint, options).await.unwrap().admin().change_user(request).await.unwrap();
    for user in ["shop", "old"] {
        for file in ["marked", "plain"] {
            assert!(
                shell.run(&format!("whoami --access-key {user} --secret-key-file {file}")).contains(user)
            );
        }
    }
    shell.fails("whoami --access-key old --secret-key-file root", "secret key is wrong");
}
