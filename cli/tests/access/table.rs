//! Runs every row of every protocol with every kind of credential that the protocol has.
//!
//! | Credential | Expected | Connection |
//! |---|---|---|
//! | none, or a wrong one | rejected | new, and then open if it survives |
//! | expired or revoked ([`ENDINGS`]) | rejected | new, and opened while the credential was valid |
//! | without any permission, or without one of several | denied, by the name of a missing one | new, and then open |
//! | with exactly the permissions of the row | allowed; a change leaves an audit event | new, and then open; only a password repeats a change |
//! | a user with the rule for `Cluster:*` in place of an area; a super user | allowed | new |
//! | a user with all other areas | denied | new, and then open |
//!
//! Each set of rules has its own principal, so no permission changes while rows run. All wrong cells are reported
//! together.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use futures_util::future::{LocalBoxFuture, join_all};
use ledgermq_common::audit_log::Event;
use ledgermq_proto::admin as wire;

use crate::caller::{Answer, CLOSED, Caller, Credential, Proof};
use crate::cluster::PATIENCE;
use crate::principals::{ENDINGS, Ending, Kind, Site};

/// Resources, each with the actions of which one is enough.
pub type Needs = &'static [(&'static str, &'static str)];
type Rules = Vec<(&'static str, &'static str)>;

const AREAS: [&str; 4] = ["Admin:cluster", "Admin:access", "Admin:audit", "Admin:backup"];
/// Of a credential that is to expire on an open connection.
const SHORT_LIFETIME_S: u64 = 2;
const PAUSE: Duration = Duration::from_millis(20);

/// An operation, and all that it takes.
pub struct Row {
    /// The first word is the name of the operation.
    pub name: String,
    pub needs: Needs,
    pub audience: Audience,
    ask: Box<dyn Fn(Caller) -> LocalBoxFuture<'static, Answer>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    Principals,
    /// It needs no credential.
    Everybody,
    /// It rejects tokens and certificates.
    Passwords,
}

impl Row {
    pub fn new<F: Future<Output = Answer> + 'static>(
        name: &str,
        needs: Needs,
        ask: impl Fn(Caller) -> F + 'static,
    ) -> Self {
        let audience = Audience::Principals;
        Self { name: name.to_owned(), needs, audience, ask: Box::new(move |caller| Box::pin(ask(caller))) }
    }

    pub fn open_to(self, audience: Audience) -> Self {
        Self { audience, ..self }
    }

    fn operation(&self) -> &str {
        self.name.split(' ').next().unwrap()
    }

    pub async fn ask(&self, caller: &Caller) -> Answer {
        let answer = tokio::time::timeout(PATIENCE, (self.ask)(caller.clone())).await;
        answer
            .unwrap_or_else(|_| panic!("{} has no response for {}", self.name, caller.credential.principal()))
    }

    /// Whether the permission that it is given is one to change something.
    fn needs_to_change(&self) -> bool {
        let verbs = ["Create", "Update", "Delete"];
        self.needs.iter().any(|(_, actions)| verbs.iter().any(|verb| actions.starts_with(verb)))
    }

    /// The sets of rules that must not be enough, besides the empty one.
    fn insufficient(&self) -> Vec<Rules> {
        match *self.needs {
            [(area, _)] if AREAS.contains(&area) => {
                vec![AREAS.iter().filter(|other| **other != area).map(|other| (*other, "All")).collect()]
            }
            [("Cluster:*", _)] => vec![AREAS.map(|area| (area, "All")).to_vec()],
            [] | [_] => Vec::new(),
            _ => {
                (0..self.needs.len()).map(|at| [&self.needs[..at], &self.needs[at + 1..]].concat()).collect()
            }
        }
    }

    /// The rule for the whole cluster that stands for its area.
    fn for_all_areas(&self) -> Option<Rules> {
        let (area, actions) = self.needs.first()?;
        AREAS.contains(area).then(|| vec![("Cluster:*", *actions)])
    }
}

/// The rows of one port.
pub struct Table {
    pub name: String,
    pub address: String,
    pub kinds: &'static [Kind],
    /// A connection has one principal, and is closed when that ends. Such a protocol denies with a bare code.
    pub authenticates_once: bool,
    /// What the product says that it serves.
    pub operations: Vec<String>,
    /// The first one needs a permission, and can be repeated at any time.
    pub rows: Vec<Row>,
    /// The action in the audit event of an operation.
    pub action: fn(&str) -> String,
    /// Operations that need a permission to change something, and leave no audit event.
    pub unrecorded: &'static [&'static str],
}

impl Table {
    pub fn caller(&self, credential: &Credential) -> Caller {
        Caller::new(&self.address, credential)
    }

    fn protected_rows(&self) -> impl Iterator<Item = &Row> {
        self.rows.iter().filter(|row| row.audience != Audience::Everybody)
    }

    /// Opens a connection on which a request has succeeded.
    async fn open(&self, credential: impl Fn() -> Credential) -> Caller {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let caller = self.caller(&credential());
            let Err(why) = self.rows[0].ask(&caller).await else { return caller };
            assert!(
                Instant::now() < deadline,
                "{}: {} is rejected: {why}",
                self.name,
                caller.credential.principal()
            );
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn await_rejection(&self, caller: &Caller) {
        let deadline = Instant::now() + PATIENCE;
        while self.rows[0].ask(caller).await.is_ok() {
            assert!(
                Instant::now() < deadline,
                "{}: {} keeps its access",
                self.name,
                caller.credential.principal()
            );
            tokio::time::sleep(PAUSE).await;
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum Expected {
    Allowed,
    /// For the lack of a permission of the row.
    Denied,
    /// For the credential, with one of these reasons.
    Rejected(&'static [&'static str]),
}

impl Expected {
    fn after(kind: Kind, ending: Ending) -> Self {
        Self::Rejected(match (kind, ending) {
            (_, Ending::LossOfRules) => return Self::Denied,
            (Kind::Password, _) => &["the user is unknown or disabled", "is blocked"],
            (Kind::Token, Ending::Expiry) => &["the token has expired"],
            (_, Ending::Blocking) => &["is blocked"],
            (_, Ending::LossOfLastRole) => &["has no role"],
            _ => &[CLOSED],
        })
    }

    fn holds(self, table: &Table, row: &Row, credential: &Credential, answer: &Answer) -> bool {
        let is_excluded =
            row.audience == Audience::Passwords && !matches!(credential.proof, Proof::Password(_));
        let why = match (self, answer) {
            (Self::Allowed | Self::Denied, _) if is_excluded => return answer.is_err(),
            (Self::Allowed, _) => return answer.is_ok(),
            (Self::Denied, _) if row.needs.is_empty() => return answer.is_ok(),
            (_, Ok(())) => return false,
            (_, Err(why)) => why,
        };
        match self {
            Self::Rejected(_) if table.authenticates_once && why.starts_with(CLOSED) => true,
            Self::Rejected(reasons) => reasons.iter().any(|reason| why.contains(reason)),
            _ if table.authenticates_once => why.contains("AUTHORIZ") && !why.starts_with(CLOSED),
            _ => row.needs.iter().any(|(resource, actions)| {
                // `Cluster:*` is told by its name.
                let resource = resource
                    .replace("Cluster:*", "Cluster:ledgermq")
                    .replace("Admin:", "Cluster:ledgermq or on Admin:");
                let (principal, actions) = (credential.principal(), actions.replace(',', " or "));
                *why == format!("user {principal} has no permission: {actions} on {resource}")
            }),
        }
    }
}

struct Run<'a> {
    site: &'a Site,
    tables: &'a [Table],
    /// The name of the principals that have exactly these rules.
    names: BTreeMap<Rules, String>,
    cells: RefCell<usize>,
    /// The cases in which each row has failed.
    failures: RefCell<BTreeMap<String, Vec<String>>>,
}

pub async fn check(site: &Site, tables: &[Table]) {
    for table in tables {
        let has_row = |operation: &&String| table.rows.iter().any(|row| row.operation() == *operation);
        let missing = Vec::from_iter(table.operations.iter().filter(|operation| !has_row(operation)));
        assert!(
            !table.operations.is_empty() && missing.is_empty(),
            "{}: {missing:?} have no row",
            table.name
        );
    }
    let began = Instant::now();
    let run = Run::enrol(site, tables).await;
    let report =
        |step: &str| println!("{:.1?}: {step}; {} cells so far", began.elapsed(), run.cells.borrow());
    report("enrolled");
    for table in tables {
        run.check_rejected_and_denied(table).await;
        report(&format!("{}, {} rows, rejected and denied", table.name, table.rows.len()));
        run.check_allowed(table).await;
        report(&format!("{}, allowed", table.name));
    }
    for (kind, ending) in
        ENDINGS.into_iter().filter(|(kind, _)| tables.iter().any(|of| of.kinds.contains(kind)))
    {
        let slowest = run.check_ending(kind, ending).await;
        report(&format!("{kind:?}, {ending:?}: access ended on every port within {slowest:.0?}"));
    }
    let failures = run.failures.take();
    let lines = failures.iter().map(|(row, cases)| format!("{row}: {} (1 of {})", cases[0], cases.len()));
    assert!(failures.is_empty(), "{}", Vec::from_iter(lines).join("\n"));
}

impl<'a> Run<'a> {
    async fn enrol(site: &'a Site, tables: &'a [Table]) -> Self {
        let rows = || tables.iter().flat_map(|table| &table.rows);
        let exact = BTreeSet::from_iter(rows().map(|row| row.needs.to_vec()));
        let mut all = exact.clone();
        all.extend(rows().flat_map(|row| row.insufficient().into_iter().chain(row.for_all_areas())));
        let names = BTreeMap::from_iter(all.into_iter().zip((0..).map(|number| format!("holder-{number}"))));
        let kinds = |rules: &Rules| if exact.contains(rules) { Kind::ALL } else { &[Kind::Password] };
        for some in Vec::from_iter(&names).chunks(8) {
            join_all(some.iter().map(|&(rules, name)| site.enrol(name, rules, kinds(rules)))).await;
        }
        // A node that knows the last change knows all.
        site.enrol("last", &[("*", "All")], Kind::ALL).await;
        join_all(tables.iter().map(|table| table.open(|| site.credential(Kind::Certificate, "last")))).await;
        Self { site, tables, names, cells: RefCell::default(), failures: RefCell::default() }
    }

    fn holder(&self, kind: Kind, rules: &[(&'static str, &'static str)]) -> Credential {
        self.site.credential(kind, &self.names[rules])
    }

    fn fail(&self, table: &Table, row: &Row, what: String) {
        let (name, mut failures) = (format!("{}, {}", table.name, row.name), self.failures.borrow_mut());
        if !failures.contains_key(&name) {
            println!("wrong: {name}: {what}");
        }
        failures.entry(name).or_default().push(what);
    }

    async fn cell(&self, table: &Table, row: &Row, caller: &Caller, expected: Expected) {
        let credential = &caller.credential;
        let Ok(answer) = AssertUnwindSafe(row.ask(caller)).catch_unwind().await else {
            return self.fail(table, row, format!("it panicked for \"{}\"", credential.principal()));
        };
        *self.cells.borrow_mut() += 1;
        if !expected.holds(table, row, credential, &answer) {
            self.fail(
                table,
                row,
                format!("\"{}\" got {answer:?} in place of {expected:?}", credential.principal()),
            );
        }
    }

    async fn on_new_and_open(&self, table: &Table, row: &Row, credential: &Credential, expected: Expected) {
        let caller = table.caller(credential);
        self.cell(table, row, &caller, expected).await;
        self.cell(table, row, &caller, expected).await;
    }

    async fn check_rejected_and_denied(&self, table: &Table) {
        let anonymous = Expected::Rejected(&["no user is named", "authentication is required"]);
        let mut cases = vec![(Credential::NONE, anonymous)];
        for &kind in table.kinds {
            let reasons: &[&str] = match kind {
                Kind::Password => &["user last: the user is unknown or disabled"],
                Kind::Token => &["the signature of the token is wrong"],
                Kind::Certificate => &[CLOSED],
            };
            cases.push((self.site.forged(kind, "last"), Expected::Rejected(reasons)));
            cases.push((self.holder(kind, &[]), Expected::Denied));
        }
        for row in &table.rows {
            if row.audience == Audience::Everybody {
                self.cell(table, row, &table.caller(&Credential::NONE), Expected::Allowed).await;
                continue;
            }
            let mut cases = cases.clone();
            cases.extend(
                row.insufficient().iter().map(|rules| (self.holder(Kind::Password, rules), Expected::Denied)),
            );
            join_all(
                cases
                    .iter()
                    .map(|(credential, expected)| self.on_new_and_open(table, row, credential, *expected)),
            )
            .await;
        }
    }

    /// Each pass runs the rows in their order, in which they create what they later delete.
    async fn check_allowed(&self, table: &Table) {
        let newest = wire::ListAuditEventsRequest { newest_first: true, max: 1, ..Default::default() };
        let mut last_event = self.site.secured.root.list_audit_events(newest).await.unwrap().last;
        for &kind in table.kinds {
            for row in table.protected_rows() {
                let credential = self.holder(kind, row.needs);
                // Changes take most of the time.
                if row.needs_to_change() && kind != Kind::Password {
                    self.cell(table, row, &table.caller(&credential), Expected::Allowed).await;
                } else {
                    self.on_new_and_open(table, row, &credential, Expected::Allowed).await;
                }
                if row.needs_to_change() {
                    let events = self.changes_after(&mut last_event).await;
                    self.check_recorded(table, row, &credential.principal(), &events);
                }
            }
        }
        for row in &table.rows {
            if let Some(rules) = row.for_all_areas() {
                self.cell(table, row, &table.caller(&self.holder(Kind::Password, &rules)), Expected::Allowed)
                    .await;
            }
            self.cell(table, row, &table.caller(&Credential::root()), Expected::Allowed).await;
        }
    }

    async fn changes_after(&self, last_event: &mut u64) -> Vec<Event> {
        let (from, kinds) = (*last_event + 1, vec!["change".to_owned()]);
        let request = wire::ListAuditEventsRequest { from, kinds, ..Default::default() };
        let page = self.site.secured.root.list_audit_events(request).await.unwrap();
        *last_event = page.last;
        page.events.iter().map(|line| Event::parse(line.as_bytes()).unwrap()).collect()
    }

    fn check_recorded(&self, table: &Table, row: &Row, principal: &str, events: &[Event]) {
        let actions = Vec::from_iter(events.iter().filter(|of| of.by == principal).map(|of| &of.action));
        let action =
            Some((table.action)(row.operation())).filter(|_| !table.unrecorded.contains(&row.operation()));
        if !action.as_ref().map_or(actions.is_empty(), |action| actions.contains(&action)) {
            self.fail(
                table,
                row,
                format!("{principal} left the audit events {actions:?} in place of {action:?}"),
            );
        }
    }

    /// Returns how long the slowest port took to end the access.
    async fn check_ending(&self, kind: Kind, ending: Ending) -> Duration {
        let lasting = self.site.enrol_for(kind, ending).await;
        let credential = || match ending {
            Ending::Expiry => self.site.expiring(kind, &lasting.name, SHORT_LIFETIME_S),
            _ => lasting.clone(),
        };
        let tables = self.tables.iter().filter(|table| table.kinds.contains(&kind));
        let opened = join_all(tables.map(async |table| {
            // Where the first rejection closes the connection, each row has its own.
            let mut own = Vec::new();
            for _ in table.protected_rows().filter(|_| table.authenticates_once) {
                own.push(table.open(credential).await);
            }
            (table, own, table.open(credential).await)
        }))
        .await;
        let began = self.site.end(&lasting, ending).await;
        let delays = join_all(opened.iter().map(async |(table, _, last)| {
            table.await_rejection(last).await;
            began.or(last.credential.expires).unwrap().elapsed()
        }))
        .await;
        let expected = Expected::after(kind, ending);
        join_all(opened.iter().map(async |(table, own, last)| {
            for (at, row) in table.protected_rows().enumerate() {
                self.cell(table, row, own.get(at).unwrap_or(last), expected).await;
                // A new connection without the permission is a case of its own.
                if ending != Ending::LossOfRules {
                    self.cell(table, row, &last.on_new_connection(), expected).await;
                }
            }
        }))
        .await;
        delays.into_iter().max().unwrap()
    }
}
