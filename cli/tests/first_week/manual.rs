//! The links and the size of the manual. `jepsen-tests/operations/deployment/manual.py` runs its commands.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Alerts, messages and templates of the releases up to 0.5.0 name these pages.
const RELEASED_PAGES: &str = "archive command-line configuration deployment failover full-disk kafka kubernetes \
                              metrics mqtt performance quotas rocketmq-4 security topics transactions";

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize().unwrap()
}

fn read(path: impl AsRef<Path>) -> String {
    std::fs::read_to_string(root().join(path)).unwrap()
}

fn files(directory: &Path, extensions: &[&str]) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(root().join(directory)).unwrap().map(Result::unwrap) {
        let (name, path) = (entry.file_name().into_string().unwrap(), entry.path());
        if name.starts_with('.') || ["target", "node_modules", "released"].contains(&name.as_str()) {
            continue;
        } else if entry.file_type().unwrap().is_dir() {
            found.extend(files(&path, extensions));
        } else if path.extension().is_some_and(|found| extensions.iter().any(|wanted| found == *wanted)) {
            found.push(path);
        }
    }
    found
}

fn outside_code_blocks(text: &str) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    text.lines().filter(move |line| {
        is_code ^= line.trim_start().starts_with("```");
        !is_code
    })
}

/// As GitHub derives them from the headings.
fn anchors(page: &Path) -> BTreeSet<String> {
    let (text, mut counts, mut anchors) = (read(page), BTreeMap::new(), BTreeSet::new());
    for heading in outside_code_blocks(&text).filter(|line| line.starts_with('#')) {
        let mut anchor = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        anchor.retain(|c| c.is_alphanumeric() || matches!(c, '-' | '_'));
        let earlier = *counts.entry(anchor.clone()).and_modify(|count| *count += 1).or_insert(0);
        anchors.insert(if earlier == 0 { anchor } else { format!("{anchor}-{earlier}") });
    }
    anchors
}

/// The relative links of a page, as paths with an optional anchor.
fn links(page: &Path) -> Vec<String> {
    let text = read(page);
    let prose: String = outside_code_blocks(&text).flat_map(|line| line.split('`').step_by(2)).collect();
    let targets = prose.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    let absolute = |target: &str| match target.starts_with('#') {
        true => format!("{}{target}", page.display()),
        false => format!("{}/{target}", page.parent().unwrap().display()),
    };
    targets.filter(|target| !target.contains("://")).map(absolute).collect()
}

fn leads_somewhere(link: &str) -> bool {
    let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
    root().join(path).exists() && (anchor.is_empty() || anchors(path.as_ref()).contains(anchor))
}

#[test]
fn every_link_leads_to_a_file_and_a_heading() {
    let all = Vec::from_iter(files(&root(), &["md"]).iter().flat_map(|page| links(page)));
    assert!(all.len() > 500, "{}", all.len());
    assert_eq!(Vec::from_iter(all.iter().filter(|link| !leads_somewhere(link))), [""; 0]);
}

#[test]
fn every_page_that_code_an_alert_or_a_release_names_exists() {
    let mut named = BTreeSet::from_iter(RELEASED_PAGES.split(' ').map(|page| format!("docs/{page}.md")));
    named.insert("docs/openapi.json".to_owned());
    for file in files(&root(), &["rs", "proto", "toml", "yml", "yaml", "txt", "service", "py", "sh", "in"]) {
        for word in read(file).split(|c: char| !c.is_ascii_alphanumeric() && !"/.#-".contains(c)) {
            if word.starts_with("docs/") && word.contains(".md") {
                named.insert(word.trim_end_matches('.').to_owned());
            }
        }
    }
    assert_eq!(Vec::from_iter(named.iter().filter(|link| !leads_somewhere(link))), [""; 0]);
    let rules = read("deploy/prometheus/rules.yml");
    for alert in rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        let runbook = format!("docs/operate/runbooks.md#{}", alert.to_lowercase());
        assert!(named.contains(&runbook), "{alert} has no runbook");
    }
}

#[test]
fn the_index_lists_every_page() {
    let listed = links(&root().join("docs/README.md"));
    let listed = Vec::from_iter(listed.iter().filter_map(|link| Path::new(link).canonicalize().ok()));
    for part in ["start", "build", "operate", "reference", "internals"] {
        let directory = root().join("docs").join(part);
        for page in files(&directory, &["md"]).iter().filter(|page| page.parent() == Some(&directory)) {
            assert!(listed.contains(page), "the index lacks {}", page.display());
        }
    }
}

#[test]
fn the_guides_are_short_and_describe_todays_product() {
    let words = |page: &Path| read(page).split_whitespace().count();
    assert!(words("README.md".as_ref()) <= 700, "{}", words("README.md".as_ref()));
    let pages = |part| files(&Path::new("docs").join(part), &["md"]);
    let guides = ["start", "build", "operate"].map(pages).concat();
    let sum: usize = guides.iter().map(|page| words(page)).sum();
    assert!(sum <= 25_000, "{sum}");
    for page in [guides, pages("reference")].concat() {
        let text = read(&page).to_lowercase();
        let history = ["feature level", "older release", "earlier release", "df06a8f"];
        let history = history.into_iter().filter(|_| !page.ends_with("upgrades.md"));
        for term in history.chain(["jepsen-tests/", ".ci/"]) {
            assert!(!text.contains(term), "{} mentions {term}; that belongs in Internals", page.display());
        }
    }
}
