//! Follows the files `ca` and `crl`, and reports what is wrong with them.
//!
//! | Event | Result |
//! |---|---|
//! | one file is unusable | its previous content stays in force, and a change of the other one applies |
//! | a list is older than the one in force, or is missing | the previous one still applies, also after a restart |
//! | an authority has no current list | its certificates are admitted, or rejected under `access.refuse_stale_trust` |
//!
//! Each of these is a warning, and makes a [`TrustStatus`] stale.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use arc_swap::ArcSwap;
use ledgermq_monitoring::trust::TrustStatus;
use ledgermq_peers::files::Look;
use parking_lot::Mutex;
use tracing::{info, warn};

use crate::revocation_lists::{Lists, Signer};
use crate::settings::ClientCertificatesSection;
use crate::trust::{AdmissionError, Authorities, Path, Trust, now_s};

const SAVED_LISTS: &str = "revocation-lists.pem";
/// An authority that only clients send is reported for so long after one has used it.
const MET_FOR_S: i64 = 3_600;
const MET_MAX: usize = 64;

pub(crate) struct TrustFiles {
    ca: String,
    crl: String,
    needs_lists: bool,
    pub current: ArcSwap<Trust>,
    reading: Mutex<Reading>,
    /// The authorities outside `ca` that clients have sent, by their subjects, each with the time of its last use.
    met: Mutex<BTreeMap<String, (Signer, i64)>>,
}

#[derive(Clone)]
struct Reading {
    look: Look,
    /// Why a file cannot be used, or the lists cannot be saved.
    problems: Vec<String>,
    saved_in: Option<PathBuf>,
}

impl TrustFiles {
    pub fn read(section: &ClientCertificatesSection, refuses_stale: bool) -> Result<Self, AdmissionError> {
        let (ca, crl) = (section.ca.clone(), section.crl.clone());
        let look = Look::at(&[&ca, &crl].map(PathBuf::from));
        let authorities = Authorities::read(&ca).map_err(|reason| file_error("ca", &ca, reason))?;
        let lists =
            Lists::read(&crl, &authorities.subjects()).map_err(|reason| file_error("crl", &crl, reason))?;
        let needs_lists = refuses_stale && !crl.is_empty();
        let current = ArcSwap::from_pointee(Trust::new(authorities.into(), lists, needs_lists));
        let reading = Mutex::new(Reading { look, problems: Vec::new(), saved_in: None });
        Ok(Self { ca, crl, needs_lists, current, reading, met: Mutex::default() })
    }

    /// Adds the lists that an earlier run has saved there. With `saves`, it keeps that file current.
    pub fn recall(&self, directory: &std::path::Path, saves: bool) -> Result<(), AdmissionError> {
        if self.crl.is_empty() {
            return Ok(());
        }
        let (path, trust) = (directory.join(SAVED_LISTS), self.current.load_full());
        let saved = Lists::load(&path, &trust.authorities.subjects()).map_err(|why| {
            let path = path.display();
            file_error(
                "crl",
                &self.crl,
                format!("its copy {path} is unusable: {why}; install current lists, and delete the copy"),
            )
        })?;
        let lists = trust.lists.clone().after(&saved);
        let problems = Vec::from_iter(saves.then(|| self.save(&lists, &path)).flatten());
        self.current.store(Trust::new(Arc::clone(&trust.authorities), lists, self.needs_lists).into());
        let mut reading = self.reading.lock();
        (reading.problems, reading.saved_in) = (problems, Some(path));
        Ok(())
    }

    fn save(&self, lists: &Lists, path: &std::path::Path) -> Option<String> {
        let error = lists.save(path).err()?;
        Some(self.of_crl(format!("cannot write its copy {}: {error}", path.display())))
    }

    /// Returns whether the trust has changed. Files that cannot be used are read again at each call.
    pub fn reload(&self) -> bool {
        let (last, look) = (self.reading.lock().clone(), Look::at(&[&self.ca, &self.crl].map(PathBuf::from)));
        if last.look == look && last.problems.is_empty() {
            return false;
        }
        let (before, mut problems) = (self.current.load_full(), Vec::new());
        let authorities: Arc<Authorities> = match Authorities::read(&self.ca) {
            Ok(read) if read.certificates != before.authorities.certificates => read.into(),
            read => {
                let problem = read.err().map(|why| format!("{why}; the previous authorities still apply"));
                problems.extend(problem.map(|why| file_error("ca", &self.ca, why).to_string()));
                Arc::clone(&before.authorities)
            }
        };
        if last.look == look && last.problems == problems {
            return false;
        }
        let (subjects, is_same) = (authorities.subjects(), Arc::ptr_eq(&authorities, &before.authorities));
        let previous = if is_same { before.lists.clone() } else { before.lists.under(&subjects) };
        let lists = match Lists::read(&self.crl, &subjects) {
            Ok(read) => {
                let lists = read.after(&previous);
                problems.extend(last.saved_in.as_ref().and_then(|path| self.save(&lists, path)));
                lists
            }
            Err(why) => {
                problems.push(self.of_crl(format!("{why}; the previous lists still apply")));
                previous
            }
        };
        if last.look == look && last.problems == problems {
            return false;
        }
        self.current.store(Trust::new(authorities, lists, self.needs_lists).into());
        *self.reading.lock() = Reading { look, problems, ..last };
        info!("reloaded the authorities and revocation lists for client certificates");
        self.warnings().iter().for_each(|warning| warn!("{warning}"));
        true
    }

    /// Notes the authorities outside `ca` on an authentic path, so that a missing list of one is reported.
    pub fn meet(&self, trust: &Trust, path: &Path) {
        let signers =
            trust.signers(path).filter(|signer| !trust.trusted().any(|listed| listed.matches(signer)));
        let (mut met, now_s) = (self.met.lock(), now_s());
        met.retain(|_, (_, at_s)| now_s - *at_s < MET_FOR_S);
        for signer in signers {
            if met.len() < MET_MAX || met.contains_key(&signer.text) {
                met.insert(signer.text.clone(), (signer.clone(), now_s));
            }
        }
    }

    fn of_crl(&self, reason: String) -> String {
        file_error("crl", &self.crl, reason).to_string()
    }

    /// The authorities whose lists matter.
    fn signers(&self, trust: &Trust) -> Vec<Signer> {
        let (met, now_s) = (self.met.lock(), now_s());
        let met = met.values().filter(|(_, at_s)| now_s - at_s < MET_FOR_S).map(|(signer, _)| signer);
        let listed = trust.lists.installed.iter().map(|list| &list.signer);
        let is_in_ca =
            |signer: &&Signer| trust.authorities.links.iter().any(|link| link.subject.matches(signer));
        let mut signers: Vec<Signer> = Vec::new();
        for signer in trust.trusted().chain(met.chain(listed).filter(|signer| !is_in_ca(signer))) {
            if !self.crl.is_empty() && !signers.iter().any(|known| known.matches(signer)) {
                signers.push(signer.clone());
            }
        }
        signers
    }

    /// Why a revocation by this authority may be missing.
    fn staleness(&self, trust: &Trust, signer: &Signer) -> Option<String> {
        let (lists, name) = (&trust.lists, &signer.text);
        let effect = if self.needs_lists { ", so its certificates are rejected" } else { "" };
        let is_missing = lists.retained.iter().any(|list| list.signer.matches(signer) && lists.misses(list));
        let has_complete = lists.installed.iter().any(|list| !list.is_delta && list.signer.matches(signer));
        let is_expired = lists.known_until_s(signer).map(|until_s| until_s < now_s());
        let why = match is_expired {
            None => format!("it has no complete list from \"{name}\"{effect}; add the current one"),
            Some(is_expired) if is_missing && has_complete => {
                let way_out = match &self.reading.lock().saved_in {
                    Some(path) => format!("delete {} and restart", path.display()),
                    None => "restart".to_owned(),
                };
                let expiry =
                    if is_expired { format!(" and is past its next update{effect}") } else { String::new() };
                format!(
                    "a list from \"{name}\" is missing or is older than the previous one, which still applies{expiry}; \
                     install the current one, or, if the authority has reset its numbers or ended that list, {way_out}"
                )
            }
            Some(true) => {
                format!("the list from \"{name}\" is past its next update{effect}; install the current one")
            }
            Some(false) if !has_complete => format!(
                "it has no complete list from \"{name}\" any more, so the previous one still applies; add the current one"
            ),
            Some(false) => return None,
        };
        Some(self.of_crl(why))
    }

    pub fn warnings(&self) -> Vec<String> {
        let trust = self.current.load();
        let mut warnings = self.reading.lock().problems.clone();
        let of_ca = trust.authorities.warnings.iter().map(|why| file_error("ca", &self.ca, why.clone()));
        warnings.extend(of_ca.map(|warning| warning.to_string()));
        for list in &trust.lists.installed {
            if !trust.authorities.links.iter().any(|link| link.subject.name == list.signer.name) {
                let why = "which is not in client_certificates.ca; unless that is an intermediate, it revokes nothing";
                warnings.push(self.of_crl(format!("a list is from \"{}\", {why}", list.signer.text)));
            }
        }
        if trust.trusted().next().is_none() {
            warnings
                .push(self.of_crl("it revokes every authority, so all certificates are rejected".to_owned()));
        }
        warnings.extend(self.signers(&trust).iter().filter_map(|signer| self.staleness(&trust, signer)));
        warnings
    }

    /// One for each name of an authority, and one without a name for the files.
    pub fn statuses(&self) -> Vec<TrustStatus> {
        let (trust, is_stale) = (self.current.load(), !self.reading.lock().problems.is_empty());
        let of_files =
            TrustStatus { source: "crl", name: String::new(), version: None, age_s: None, is_stale };
        let mut statuses = BTreeMap::from([(String::new(), of_files)]);
        for signer in self.signers(&trust) {
            let lists = trust.lists.all().filter(|list| list.signer.matches(&signer));
            let newest = lists.max_by_key(|list| (&list.number, list.issued_s));
            let status = statuses.entry(signer.text.clone()).or_insert_with(|| TrustStatus {
                source: "crl",
                name: signer.text.clone(),
                version: newest.and_then(|list| Some(list.number.as_ref()?.to_string())),
                age_s: newest.map(|list| u64::try_from(now_s() - list.issued_s).unwrap_or(0)),
                is_stale: false,
            });
            status.is_stale |= self.staleness(&trust, &signer).is_some();
        }
        statuses.into_values().collect()
    }
}

fn file_error(key: &'static str, path: &str, reason: String) -> AdmissionError {
    AdmissionError::File { key, path: path.to_owned(), reason }
}
