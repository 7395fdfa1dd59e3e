//! The import graphs of the state machine, the leader and the server, from file to file and through re-exports.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

const STATE: &str = "broker/state/src";
const LEADER: &str = "broker/leader/src";
const CYCLE_LINES_MAX: usize = 5_000;

/// The path of a module or an item, from the root of its crate.
type Name = Vec<String>;
type Graph<T> = BTreeMap<T, BTreeSet<T>>;

/// A feature is a folder that imports the kernel, so an import in the other direction is a cycle too.
#[test]
fn no_feature_is_in_a_cycle_with_another_or_with_the_kernel() {
    for folder in [STATE, LEADER] {
        let mut features: Graph<String> = Graph::new();
        for (module, imports) in Crate::read(folder).imports() {
            let top = |name: &Name| name.first().cloned().unwrap_or_else(|| "lib".to_owned());
            features.entry(top(&module)).or_default().extend(imports.iter().map(top));
        }
        assert!(features.values().filter(|imports| imports.contains("kernel")).count() > 10, "{folder}");
        assert_eq!(cycles(&features), BTreeSet::new(), "these modules of {folder} import each other");
    }
}

#[test]
fn no_cycle_of_files_is_large() {
    for folder in [STATE, LEADER, "broker/server/src"] {
        let krate = Crate::read(folder);
        for cycle in cycles(&krate.imports()) {
            let lines: usize = cycle.iter().map(|module| krate.modules[module].lines).sum();
            assert!(lines < CYCLE_LINES_MAX, "{lines} lines of {folder} import each other: {cycle:?}");
        }
    }
}

#[test]
fn the_state_of_a_feature_is_private_to_its_folder() {
    let assemblies =
        [(STATE, "machine::applied", "\nfeatures! {"), (LEADER, "hosted", "pub struct HostedGroup {")];
    for (folder, module, start) in assemblies {
        let krate = Crate::read(folder);
        let features = krate.features(module, start);
        assert!(features.len() >= 10, "{folder} has only {features:?}");
        for (module, feature) in &features {
            let fields = block(&krate.modules[module].code, &format!("struct {feature} {{"));
            // The handle of the kernel is not this feature's state.
            let is_visible = |field: &&str| field.starts_with("pub") && !field.contains(": Arc<Kernel>");
            assert_eq!(fields.lines().map(str::trim).find(is_visible), None, "in {feature} of {folder}");

            for (name, file) in krate.modules.iter().filter(|(name, _)| name.first() == module.first()) {
                assert_eq!(exposing_method(&file.code), None, "in {name:?} of {folder}");
            }
        }
    }
}

/// The signature of a method that lends a collection, or anything mutable, to other folders.
fn exposing_method(code: &str) -> Option<&str> {
    let methods = ["pub fn ", "pub(crate) fn "].into_iter().flat_map(|start| code.split(start).skip(1));
    methods.filter_map(|method| method.split(['{', ';']).next()).find(|signature| {
        let result = signature.rsplit_once("->").map_or("", |(_, result)| result);
        ["&mut ", "&BTree", "&Hash", "&Chunked", "&Vec"].iter().any(|exposed| result.contains(exposed))
    })
}

/// The lines between `start` and its closing brace.
fn block<'a>(code: &'a str, start: &str) -> &'a str {
    let lines = code.split_once(start).and_then(|(_, rest)| rest.split_once("\n}"));
    lines.unwrap_or_else(|| panic!("`{start}` was not found")).0
}

/// A method that one folder adds to the type of another would be a dependency without an import. The queries of the
/// state are methods of `State<S>`, and their bound lets the compiler check what they read.
#[test]
fn a_feature_adds_methods_only_to_its_own_types() {
    for folder in [STATE, LEADER] {
        let krate = Crate::read(folder);
        for (name, module) in &krate.modules {
            for header in
                module.code.lines().filter(|line| line.starts_with("impl") && !line.contains(" for "))
            {
                let top = name.first().map_or("lib", String::as_str);
                if let Some(bound) =
                    header.strip_prefix("impl<S: Has").filter(|_| header.ends_with(" State<S> {"))
                {
                    assert!(bound.starts_with(&format!("{}>", type_name(top))), "{name:?}: {header}");
                    continue;
                }
                let owner = tokens(header)
                    .iter()
                    .filter_map(|word| module.uses.get(word))
                    .filter_map(|path| krate.module_of(path))
                    .find(|owner| {
                        owner.first() != name.first()
                            && owner.len() == 1
                            && is_type_of(header, &type_name(&owner[0]))
                    });
                assert_eq!(owner, None, "{folder}: {name:?} has `{header}`");
            }
        }
    }
}

#[test]
fn imports_are_followed_through_re_exports_and_inline_paths() {
    let krate = Crate::of([
        ("lib.rs", "mod a; mod b; pub use b::inner::{Thing as Renamed};"),
        ("a.rs", "// use crate::b::Other;\nfn f() { crate::Renamed::new(\"super::b\"); }"),
        ("b/mod.rs", "pub mod inner;"),
        ("b/inner.rs", "use super::super::a::{self, f};"),
    ]);
    let cycle = BTreeSet::from([vec!["a".to_owned()], vec!["b".to_owned(), "inner".to_owned()]]);
    assert_eq!(cycles(&krate.imports()), BTreeSet::from([cycle]));
}

fn is_type_of(header: &str, name: &str) -> bool {
    header.trim_end_matches(" {").ends_with(&format!(" {name}"))
}

/// The struct of the feature `audit_log` is `AuditLog`.
fn type_name(folder: &str) -> String {
    folder.split('_').map(|word| word[..1].to_uppercase() + &word[1..]).collect()
}

struct Crate {
    modules: BTreeMap<Name, Module>,
}

struct Module {
    /// Without its tests.
    code: String,
    lines: usize,
    /// What each `use` names, by the name that it has here.
    uses: BTreeMap<String, Name>,
    paths: Vec<Name>,
}

impl Crate {
    fn read(folder: &str) -> Self {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(folder);
        let (mut files, mut pending) = (Vec::new(), vec![PathBuf::new()]);
        while let Some(path) = pending.pop() {
            if let Ok(entries) = root.join(&path).read_dir() {
                pending.extend(entries.map(|entry| path.join(entry.expect("an entry").file_name())));
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                files.push((
                    path.display().to_string(),
                    std::fs::read_to_string(root.join(&path)).expect("source"),
                ));
            }
        }
        Self::of(files.iter().map(|(file, text)| (file.as_str(), text.as_str())))
    }

    fn of<'a>(files: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        let name_of = |file: &str| -> Name {
            let parts = file.trim_end_matches(".rs").split('/');
            parts.filter(|part| !["mod", "lib"].contains(part)).map(str::to_owned).collect()
        };
        let files = files.into_iter().map(|(file, text)| (name_of(file), text));
        let files: BTreeMap<_, _> = files.filter(|(name, _)| !name.contains(&"tests".to_owned())).collect();
        let is_module = |name: &Name| files.contains_key(name);
        Self {
            modules: files
                .iter()
                .map(|(name, text)| (name.clone(), Module::parse(name, text, &is_module)))
                .collect(),
        }
    }

    /// The module that defines an item; `None` if it is re-exported from another crate.
    fn module_of(&self, path: &[String]) -> Option<Name> {
        let depth =
            (0..=path.len()).rfind(|depth| self.modules.contains_key(&path[..*depth])).expect("lib.rs");
        match path.get(depth).and_then(|item| self.modules[&path[..depth]].uses.get(item)) {
            Some(original) if original != path => self.module_of(&[original, &path[depth + 1..]].concat()),
            None if path.get(depth).is_some_and(|item| self.modules[&path[..depth]].re_exports(item)) => None,
            _ => Some(path[..depth].to_vec()),
        }
    }

    fn imports(&self) -> Graph<Name> {
        let of = |module: &Module| module.paths.iter().filter_map(|path| self.module_of(path)).collect();
        self.modules.iter().map(|(name, module)| (name.clone(), of(module))).collect()
    }

    /// The module and the name of each feature's struct, from the fields that follow `start` in `assembly`.
    fn features(&self, assembly: &str, start: &str) -> Vec<(Name, String)> {
        let assembly = &self.modules[&Name::from_iter(assembly.split("::").map(str::to_owned))];
        let types = block(&assembly.code, start).lines().filter_map(|field| {
            let (_, of) = field.split_once(": ")?;
            Some(of.trim_start_matches("Arc<").trim_end_matches([',', '>']).to_owned())
        });
        let module = |name: &String| self.module_of(&assembly.uses[name]).expect("a type of this crate");
        types.filter(|name| name != "Kernel").map(|name| (module(&name), name)).collect()
    }
}

impl Module {
    fn re_exports(&self, item: &String) -> bool {
        self.code
            .split("pub use ")
            .skip(1)
            .any(|rest| tokens(rest.split(';').next().unwrap_or_default()).contains(item))
    }

    fn parse(name: &Name, text: &str, is_module: &dyn Fn(&Name) -> bool) -> Self {
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default().to_owned();
        let (words, mut uses, mut paths) = (tokens(&code), BTreeMap::new(), Vec::new());
        let mut at = 0;
        while at + 1 < words.len() {
            let child = [name.clone(), vec![words[at].clone()]].concat();
            let is_start = ["crate", "super", "self"].contains(&&*words[at]) || is_module(&child);
            if !is_start || words[at + 1] != "::" || (at > 0 && words[at - 1] == "::") {
                at += 1;
                continue;
            }
            let is_use = at > 0 && words[at - 1] == "use";
            for (path, alias) in read_tree(&words, &mut at, name.clone()) {
                uses.extend(
                    alias.or(path.last().cloned()).filter(|_| is_use).map(|alias| (alias, path.clone())),
                );
                paths.push(path);
            }
        }
        Self { code, lines: text.lines().count(), uses, paths }
    }
}

/// Reads a path or a `use` tree below `prefix`. Returns each path with its alias.
fn read_tree(words: &[String], at: &mut usize, mut prefix: Name) -> Vec<(Name, Option<String>)> {
    loop {
        let word = &words[*at];
        *at += 1;
        match word.as_str() {
            "{" => {
                let mut paths = Vec::new();
                while words[*at] != "}" {
                    paths.extend(read_tree(words, at, prefix.clone()));
                    *at += usize::from(words[*at] == ",");
                }
                *at += 1;
                return paths;
            }
            "crate" => prefix.clear(),
            "super" => drop(prefix.pop()),
            "self" => {}
            _ => prefix.push(word.clone()),
        }
        match words[*at].as_str() {
            "::" => *at += 1,
            "as" => {
                *at += 2;
                return vec![(prefix, Some(words[*at - 1].clone()))];
            }
            _ => return vec![(prefix, None)],
        }
    }
}

/// Words, `::` and other punctuation, without comments and strings.
fn tokens(mut code: &str) -> Vec<String> {
    let mut words = Vec::new();
    while let Some(first) = code.chars().next() {
        let is_word = |letter: char| letter.is_alphanumeric() || letter == '_';
        let length = match first {
            '/' if code.starts_with("//") => code.find('\n').unwrap_or(code.len()),
            '\'' if code.starts_with("'\"'") => 3,
            '"' => {
                let mut is_escaped = false;
                let end = code[1..].find(|letter| {
                    let is_end = !is_escaped && letter == '"';
                    is_escaped = !is_escaped && letter == '\\';
                    is_end
                });
                end.map_or(code.len(), |end| end + 2)
            }
            ':' if code.starts_with("::") => 2,
            _ if is_word(first) => code.find(|letter| !is_word(letter)).unwrap_or(code.len()),
            _ => first.len_utf8(),
        };
        let (word, rest) = code.split_at(length);
        words.extend(
            (!first.is_whitespace() && first != '"' && !word.starts_with("//")).then(|| word.to_owned()),
        );
        code = rest;
    }
    words
}

/// The strongly connected components with more than one node.
fn cycles<T: Ord + Clone>(graph: &Graph<T>) -> BTreeSet<BTreeSet<T>> {
    let reachable = |from: &T| {
        let (mut reached, mut pending) = (BTreeSet::new(), vec![from]);
        while let Some(node) = pending.pop() {
            pending
                .extend(graph.get(node).into_iter().flatten().filter(|next| reached.insert((*next).clone())));
        }
        reached
    };
    let reach: Graph<T> = graph.keys().map(|node| (node.clone(), reachable(node))).collect();
    let component = |(node, reached): (&T, &BTreeSet<T>)| -> BTreeSet<T> {
        reached
            .iter()
            .filter(|other| reach.get(other).is_some_and(|back| back.contains(node)))
            .cloned()
            .collect()
    };
    reach.iter().map(component).filter(|component| component.len() > 1).collect()
}
