//! The map in ARCHITECTURE.md, enforced: which crate may know which, who may name openraft, and
//! who may open a file of the log.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

fn workspace_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the workspace root").to_path_buf()
}

/// Each crate with the crates that it may depend on, without the prefix `ledgermq-`.
const ALLOWED: &str = "
    common: ;
    access: ;
    monitoring: ;
    peers: common monitoring;
    proto: ;
    filter: ;
    remoting: ;
    records: common;
    kafka: ;
    mqtt: common;
    mqtt-front: common listener edge mqtt;
    raft-store: common peers proto;
    state: access common raft-store records;
    listener: access common monitoring peers;
    oidc: access common monitoring peers;
    schemas: common peers;
    edge: access common monitoring oidc peers proto filter records;
    admin: access common proto edge schemas;
    grpc: access common proto listener edge admin;
    remoting-front: access common proto listener edge admin remoting;
    kafka-front: access common proto listener edge admin kafka records;
    broker-config: access common listener oidc peers schemas state edge grpc;
    leader: access broker-config common monitoring proto filter raft-store records state edge admin;
    broker: broker-config backup records access common peers proto filter raft-store state listener edge admin grpc
        http keda console kafka-front mqtt-front remoting remoting-front monitoring schemas leader;
    nameserver: common oidc peers proto listener edge admin grpc keda remoting-front monitoring;
    gateway: peers listener remoting monitoring;
    client: access common proto;
    remoting-client: access remoting;
    migration: access common proto remoting remoting-client;
    http: filter oidc access common proto listener edge admin;
    keda: access common proto listener edge admin;
    console: access common proto edge admin http;
    testing: common client broker;
    postgres: client;
    bank: client postgres;
    backup: common proto;
    checkers: ;
    faultfs: ;
    faultnet: ;
    clockskew: ;
    cluster: common proto client broker-config nameserver faultfs faultnet;
    harness: common oidc proto client raft-store bench checkers cluster faultfs faultnet mqtt kafka records remoting
        remoting-client;
    bench: mqtt common client proto records remoting remoting-client;
    ledgermq: access admin backup common proto client broker nameserver gateway bench cluster faultfs harness migration
        remoting-client schemas;
    sim: common peers proto raft-store records state edge admin broker;
    fuzz: common listener proto filter raft-store remoting kafka mqtt records state edge grpc http broker-config nameserver;
    jepsen-tests: common client checkers cluster harness;
";

fn allowed() -> BTreeMap<String, Vec<String>> {
    let package = |name: &str| if name == "ledgermq" { name.to_owned() } else { format!("ledgermq-{name}") };
    let rows = ALLOWED.split(';').filter_map(|row| row.trim().split_once(':'));
    rows.map(|(name, may)| (package(name), may.split_whitespace().map(package).collect())).collect()
}

fn member_folders() -> Vec<PathBuf> {
    let root = workspace_root();
    let workspace: toml::Table =
        std::fs::read_to_string(root.join("Cargo.toml")).expect("workspace manifest").parse().expect("TOML");
    let members = workspace["workspace"]["members"].as_array().expect("members");
    members.iter().map(|member| root.join(member.as_str().expect("a path"))).collect()
}

fn manifests() -> BTreeMap<String, toml::Table> {
    member_folders()
        .iter()
        .map(|folder| {
            let path = folder.join("Cargo.toml");
            let manifest: toml::Table =
                std::fs::read_to_string(&path).expect("member manifest").parse().expect("TOML");
            (manifest["package"]["name"].as_str().expect("a name").to_owned(), manifest)
        })
        .collect()
}

fn dependencies(manifest: &toml::Table) -> BTreeSet<String> {
    manifest
        .get("dependencies")
        .and_then(|d| d.as_table())
        .map(|d| d.keys().cloned().collect())
        .unwrap_or_default()
}

/// The other tests of this file scan the members, so a crate that is not listed would escape them.
#[test]
fn every_crate_on_the_map_is_a_listed_member() {
    let members = manifests();
    let missing: Vec<_> = allowed().into_keys().filter(|name| !members.contains_key(name)).collect();
    assert!(missing.is_empty(), "add these crates to `members` in Cargo.toml: {missing:?}");
}

#[test]
fn crates_depend_only_along_the_map() {
    let allowed = allowed();
    let mut offences = Vec::new();
    for (name, manifest) in manifests() {
        let Some(may) = allowed.get(name.as_str()) else {
            offences.push(format!("{name} is not on the map"));
            continue;
        };
        for dependency in dependencies(&manifest) {
            let ours = dependency == "ledgermq" || dependency.starts_with("ledgermq-");
            if ours && !may.contains(&dependency) {
                offences.push(format!("{name} -> {dependency}"));
            }
            if dependency.starts_with("openraft") && name != "ledgermq-raft-store" {
                offences.push(format!("{name} -> {dependency}: only raft-store may name openraft"));
            }
        }
    }
    assert!(offences.is_empty(), "edges that ARCHITECTURE.md does not have: {offences:#?}");
}

#[test]
fn the_product_builds_without_fault_injection() {
    for (name, manifest) in
        manifests().iter().filter(|(name, _)| ["ledgermq", "ledgermq-cluster"].contains(&name.as_str()))
    {
        for tool in ["ledgermq-harness", "ledgermq-faultfs", "ledgermq-faultnet"] {
            let dependency = manifest["dependencies"].get(tool);
            assert!(dependency.is_none_or(|it| it.get("optional").is_some()), "{name} requires {tool}");
        }
    }
}

/// Apply waits for nobody and draws no numbers, or replicas would differ.
#[test]
fn the_state_machine_has_neither_a_runtime_nor_randomness() {
    let state = dependencies(&manifests()["ledgermq-state"]);
    let found: Vec<_> = ["tokio", "rand"].into_iter().filter(|name| state.contains(*name)).collect();
    assert!(found.is_empty(), "ledgermq-state depends on {found:?}");
}

/// Broken builds are for the simulation: no other crate may ask for them, and none has them by default.
#[test]
fn only_the_simulation_asks_for_broken_builds() {
    for (name, manifest) in manifests() {
        let features = manifest.get("features").and_then(toml::Value::as_table);
        let default = features.and_then(|features| features.get("default")).and_then(toml::Value::as_array);
        let names_it = |list: Option<&Vec<toml::Value>>| {
            list.is_some_and(|list| {
                list.iter().any(|text| text.as_str().is_some_and(|text| text.contains("defects")))
            })
        };
        assert!(!names_it(default), "{name} is broken by default");
        for table in ["dependencies", "dev-dependencies", "build-dependencies"] {
            let Some(table) = manifest.get(table).and_then(toml::Value::as_table) else { continue };
            for (dependency, how) in table {
                let asks = names_it(how.get("features").and_then(toml::Value::as_array));
                assert!(!asks || name == "ledgermq-sim", "{name} asks for broken promises of {dependency}");
            }
        }
    }
}

fn rust_files(folder: &Path, found: &mut Vec<PathBuf>) {
    let entries = std::fs::read_dir(folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    for entry in entries {
        let path = entry.expect("a readable folder").path();
        if path.is_dir() {
            rust_files(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

/// The code of a file without its test module, which may do what the product may not.
fn product_code(path: &Path) -> String {
    let inside = path.strip_prefix(workspace_root()).expect("a file of the workspace");
    if inside.iter().any(|part| part == "tests" || part == "tests.rs") {
        return String::new();
    }
    let text = std::fs::read_to_string(path).expect("a readable source file");
    text.split("#[cfg(test)]").next().unwrap_or_default().to_owned()
}

#[test]
fn only_the_io_module_opens_files_of_the_log() {
    let source = workspace_root().join("raft-store/src");
    let mut files = Vec::new();
    rust_files(&source, &mut files);
    assert!(!files.is_empty());
    let offenders: Vec<_> = files
        .iter()
        .filter(|path| !path.starts_with(source.join("io")))
        .filter(|path| {
            let code = product_code(path);
            ["std::fs::", "File::open", "OpenOptions", "tokio::fs"].iter().any(|call| code.contains(call))
        })
        .collect();
    assert!(offenders.is_empty(), "these files reach around the disk boundary: {offenders:#?}");
}

/// A file that has grown past this has more than one job.
const FILE_LINES_MAX: usize = 750;

#[test]
fn no_file_is_too_long() {
    let mut files = Vec::new();
    for folder in member_folders() {
        rust_files(&folder, &mut files);
    }
    assert!(!files.is_empty());
    let lines = |path: &PathBuf| std::fs::read_to_string(path).expect("a source file").lines().count();
    files.retain(|path| lines(path) > FILE_LINES_MAX);
    assert!(files.is_empty(), "split what has more than {FILE_LINES_MAX} lines: {files:#?}");
}

/// Who dials past it speaks plaintext, whatever `peer_tls.mode` says.
#[test]
fn nodes_reach_each_other_by_peer_tls_alone() {
    let mut files = Vec::new();
    for crate_of_nodes in ["raft-store", "broker/edge", "broker/leader", "broker/server", "nameserver"] {
        rust_files(&workspace_root().join(crate_of_nodes).join("src"), &mut files);
    }
    assert!(!files.is_empty());
    let dials = |path: &&PathBuf| {
        let code = product_code(path);
        ["TcpStream::connect", "TcpConnect", "from_shared"].iter().any(|call| code.contains(call))
    };
    let offenders: Vec<_> = files.iter().filter(dials).collect();
    assert!(offenders.is_empty(), "these files reach around `ledgermq_peers::PeerTls`: {offenders:#?}");
}

#[test]
fn only_the_raft_and_group_modules_name_openraft() {
    let source = workspace_root().join("raft-store/src");
    let mut files = Vec::new();
    rust_files(&source, &mut files);
    let offenders: Vec<_> = files
        .iter()
        .filter(|path| {
            !["raft", "group", "group.rs"].iter().any(|inside| path.starts_with(source.join(inside)))
        })
        .filter(|path| {
            product_code(path)
                .lines()
                .any(|line| line.contains("openraft::") && !line.trim_start().starts_with("//"))
        })
        .collect();
    assert!(offenders.is_empty(), "openraft belongs into raft-store's `raft` and `group`: {offenders:#?}");
}

#[test]
fn the_openraft_pins_are_exact() {
    let workspace: toml::Table = std::fs::read_to_string(workspace_root().join("Cargo.toml"))
        .expect("manifest")
        .parse()
        .expect("TOML");
    let dependencies = workspace["workspace"]["dependencies"].as_table().expect("a table");
    for name in ["openraft", "openraft-rt", "openraft-rt-tokio", "openraft-macros"] {
        let pin = dependencies.get(name).unwrap_or_else(|| panic!("{name} is not pinned"));
        let version = pin.as_str().or_else(|| pin["version"].as_str()).expect("a version");
        assert!(version.starts_with('='), "{name} = {version}: a later alpha could resolve");
    }
}
