//! The order of the modules inside a crate. `dependency_edges.rs` checks the order of the crates.

use std::collections::BTreeMap;
use std::path::Path;

/// A top-level module may use only the modules of earlier rows.
const EDGE: &str = "
    request
    policy
    routing
    metadata sessions
    produce consume
    kafka mqtt
    edge fuzzing
    lib";

const ADMIN: &str = "
    error codes permissions
    names node
    cluster
    cuts lookup group_settings
    paging
    message_search topics
    kafka mqtt
    consumer_groups messages nodes transactions
    audit group_config
    users
    monitoring quotas roles
    on_call
    lib
    calls";

const LEADER: &str = "
    defects memory metrics agreement
    kernel traffic
    consumers timers transactions access
    topics audit_log messages retention
    offsets produce directory backup
    coordinator record_batches
    delivery kafka mqtt
    growth histories
    removal inspect
    hosted
    lib";

const SERVER: &str = "
    execution config defects memory metrics
    node
    offline
    admin
    http
    process
    lib";

#[test]
fn the_server_is_layered() {
    check_layers("broker/server/src", SERVER, &[]);
}

#[test]
fn the_leader_is_layered() {
    check_layers("broker/leader/src", LEADER, &[]);
}

#[test]
fn the_edge_is_layered() {
    check_layers("broker/edge/src", EDGE, &[]);
}

#[test]
fn the_admin_service_is_layered() {
    check_layers("broker/admin/src", ADMIN, &["AdminService", "Change", "Cluster"]);
}

/// Each folder lists its exceptions: the dispatch tables, and the paths that serve several protocols.
#[test]
fn generic_code_does_not_import_the_kafka_and_mqtt_modules() {
    let mut offences = Vec::new();
    for (folder, exceptions) in [
        ("broker/edge/src", "edge"),
        ("broker/admin/src", "lib calls consumer_groups messages transactions roles monitoring/explain"),
        ("broker/state/src", "lib answer command/mod machine/applied machine/dispatch machine/queries"),
        (
            "broker/leader/src",
            "hosted/mod hosted/executor hosted/operations hosted/background access/users histories/mod removal/survey inspect/mod inspect/history inspect/partition_history inspect/stats",
        ),
    ] {
        for (file, code) in sources(folder) {
            let is_excepted = exceptions.split(' ').any(|name| file == format!("{name}.rs"));
            for protocol in ["kafka", "mqtt"] {
                let uses = [format!("{protocol}::"), format!("::{protocol};"), format!(".{protocol}()")];
                let is_inside = words(&file).any(|part| part == protocol || part == "tests");
                if !is_excepted && !is_inside && uses.iter().any(|text| code.contains(text)) {
                    offences.push(format!("{folder}/{file} imports {protocol}"));
                }
            }
        }
    }
    assert!(offences.is_empty(), "move this code into the protocol's module: {offences:#?}");
}

/// A re-export belongs to the module of its item. A module may add methods only to its own types and to the
/// `extensible` ones; a call of such a method is a use of that module.
fn check_layers(folder: &str, layers: &str, extensible: &[&str]) {
    let row = |module: &str| layers.lines().position(|row| row.split_whitespace().any(|name| name == module));
    let files = sources(folder);
    let exports = files["lib.rs"].split("pub use ").skip(1).filter_map(|rest| rest.split(';').next());
    let exports: Vec<_> = exports.map(|path| path.trim_start_matches("self::")).collect();
    let (mut offences, mut uses) = (Vec::new(), Vec::new());
    for (file, code) in &files {
        let module = first_word(file);
        assert!(row(module).is_some(), "give {folder}/{file} a row in this test");
        let depth = file.trim_end_matches("/mod.rs").split('/').count();
        // An indented `use super` is in an inline module, which is one level deeper.
        let absolute = code.replace("    use super::", "").replace(&"super::".repeat(depth), "crate::");
        for name in absolute.split("crate::").skip(1).flat_map(roots) {
            let export = exports.iter().find(|path| words(path).any(|word| word == name));
            let used = if row(name).is_some() { name } else { export.map_or("lib", |path| first_word(path)) };
            uses.push((file, used.to_owned()));
        }
        for block in code.split("\nimpl").skip(1).filter_map(|rest| rest.split("\n}").next()) {
            let header = block.split(" {").next().unwrap_or_default();
            let name = first_word(header.rsplit([' ', ':']).next().unwrap_or_default());
            let definitions = ["struct _ ", "struct _(", "struct _<", "enum _ ", "enum _<"]
                .map(|form| form.replace('_', name));
            let defines = |code: &str| definitions.iter().any(|text| code.contains(text));
            let owners: Vec<_> =
                files.iter().filter(|(_, code)| defines(code)).map(|(file, _)| first_word(file)).collect();
            if header.contains(" for ") || owners.is_empty() || owners.contains(&module) {
                continue;
            }
            if !extensible.contains(&name) {
                offences.push(format!("{file} adds methods to {name}"));
            }
            for method in block.split(" fn ").skip(1).map(first_word) {
                let calls = ["cluster", "self", "as_node()"].map(|receiver| format!("{receiver}.{method}("));
                let callers = files.iter().filter(|(_, code)| calls.iter().any(|call| code.contains(call)));
                uses.extend(callers.map(|(caller, _)| (caller, module.to_owned())));
            }
        }
    }
    uses.retain(|(file, used)| used != first_word(file) && row(used) >= row(first_word(file)));
    offences.extend(uses.iter().map(|(file, used)| format!("{file} uses {used}")));
    assert!(offences.is_empty(), "these break the order of the layers in {folder}: {offences:#?}");
}

/// The first names of the path or `{a::b, c}` list at the start of `text`.
fn roots(text: &str) -> Vec<&str> {
    let Some(list) = text.strip_prefix('{') else { return vec![first_word(text)] };
    let mut depth = 0;
    let items = list.split(';').next().unwrap_or_default().split(|letter| {
        depth += i32::from(letter == '{') - i32::from(letter == '}');
        letter == ',' && depth == 0
    });
    items.filter_map(|item| words(item).next()).collect()
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|letter: char| !letter.is_alphanumeric() && letter != '_').filter(|word| !word.is_empty())
}

fn first_word(text: &str) -> &str {
    words(text).next().unwrap_or_default()
}

/// The Rust files below `folder` by their relative paths, without comment lines.
fn sources(folder: &str) -> BTreeMap<String, String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(folder);
    let (mut open, mut files) = (vec![root.clone()], BTreeMap::new());
    while let Some(path) = open.pop() {
        if path.is_dir() {
            open.extend(path.read_dir().expect("a folder").map(|entry| entry.expect("an entry").path()));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = std::fs::read_to_string(&path).expect("a source file");
            let code = text.split_inclusive('\n').filter(|line| !line.trim_start().starts_with("//"));
            files.insert(
                path.strip_prefix(&root).expect("below the root").display().to_string(),
                code.collect(),
            );
        }
    }
    assert!(!files.is_empty(), "{folder} has no source files");
    files
}
