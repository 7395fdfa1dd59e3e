//! A chain of three authorities that the `openssl` command operates. It is also the reference for what is revoked.

use std::path::PathBuf;
use std::process::Command;

use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use crate::caller::Credential;
use crate::principals::Site;

pub const AUTHORITIES: [&str; 3] = ["root", "policy", "issuing"];
const NEW_KEY: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
const COMMON: &str = "
[names]
commonName = supplied
[authority]
basicConstraints = critical, CA:TRUE
keyUsage = keyCertSign, cRLSign
[client]
basicConstraints = CA:FALSE
extendedKeyUsage = clientAuth
[delta_list]
2.5.29.27 = critical, ASN1:INTEGER:1
[first_part]
issuingDistributionPoint = critical, fullname:URI:http://crl.example/1
[second_part]
issuingDistributionPoint = critical, fullname:URI:http://crl.example/2
";

pub struct Chain(tempfile::TempDir);

impl Chain {
    /// The root issues lists of version 1, which have no number. `delta` is `issuing` without its revocations.
    pub fn create() -> Self {
        let (chain, mut configuration) = (Self(tempfile::tempdir().unwrap()), COMMON.to_owned());
        for (name, signer) in AUTHORITIES.map(|name| (name, name)).into_iter().chain([("delta", "issuing")]) {
            let numbers = if name == "root" { String::new() } else { format!("crlnumber = {signer}.number") };
            configuration += &format!(
                "[{name}]\ncertificate = {signer}.pem\nprivate_key = {signer}.key\ndatabase = {name}.index\n{numbers}\n\
                 new_certs_dir = .\nrand_serial = yes\ndefault_md = sha256\ndefault_days = 2\ndefault_crl_days = 2\n\
                 policy = names\n"
            );
            chain.write(&format!("{name}.index"), "");
            chain.write(&format!("{signer}.number"), "01\n");
        }
        chain.write("ca.cnf", &configuration);
        chain.must(&format!("req -x509 {NEW_KEY} -keyout root.key -subj /CN=root -out root.pem"));
        chain.issue("policy", "root", "authority");
        chain.issue("issuing", "policy", "authority");
        chain.write("all.pem", &AUTHORITIES.map(|name| chain.read(&format!("{name}.pem"))).concat());
        chain.install(&chain.current_lists());
        chain
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap()
    }

    pub fn write(&self, name: &str, text: &str) {
        std::fs::write(self.path(name), text).unwrap();
    }

    fn run(&self, line: &str) -> Result<String, String> {
        let output =
            Command::new("openssl").args(line.split_whitespace()).current_dir(self.0.path()).output();
        let output = output.expect("openssl is installed");
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    fn must(&self, line: &str) -> String {
        self.run(line).unwrap_or_else(|error| panic!("openssl {line}: {error}"))
    }

    fn issue(&self, name: &str, by: &str, extensions: &str) {
        self.must(&format!("req {NEW_KEY} -keyout {name}.key -subj /CN={name} -out {name}.csr"));
        self.must(&format!(
            "ca -config ca.cnf -name {by} -batch -notext -extensions {extensions} -in {name}.csr -out {name}.pem"
        ));
    }

    /// A client of `issuing`, which also sends these authorities. Its serial number follows from its name.
    pub fn client(&self, site: &Site, name: &str, sends: &[&str]) -> Credential {
        let serial: String = name.bytes().map(|byte| format!("{byte:02x}")).collect();
        self.must(&format!("req {NEW_KEY} -keyout {name}.key -subj /CN={name} -out {name}.csr"));
        self.must(&format!(
            "x509 -req -CA issuing.pem -CAkey issuing.key -set_serial 0x{serial} -extfile ca.cnf -extensions client \
             -in {name}.csr -out {name}.pem"
        ));
        let read = |name: &&str| CertificateDer::from_pem_file(self.path(&format!("{name}.pem"))).unwrap();
        let key = PrivateKeyDer::from_pem_file(self.path(&format!("{name}.key"))).unwrap();
        let proof = site.presenting([name].iter().chain(sends).map(read).collect(), key);
        Credential { name: name.to_owned(), proof, expires: None }
    }

    pub fn revoke(&self, name: &str, by: &str) {
        self.must(&format!("ca -config ca.cnf -name {by} -revoke {name}.pem"));
    }

    pub fn list(&self, by: &str, options: &str) -> String {
        self.must(&format!("ca -config ca.cnf -name {by} -gencrl {options}"))
    }

    pub fn current_lists(&self) -> [String; 3] {
        AUTHORITIES.map(|by| self.list(by, ""))
    }

    /// Replaces `crl.pem`.
    pub fn install(&self, lists: &[String]) {
        self.write("crl.new", &lists.concat());
        std::fs::rename(self.path("crl.new"), self.path("crl.pem")).unwrap();
    }

    /// Replaces `all.pem`.
    pub fn trust(&self, authorities: &str) {
        self.write("all.new", authorities);
        std::fs::rename(self.path("all.new"), self.path("all.pem")).unwrap();
    }

    /// Whether `openssl verify` accepts the client with the installed lists.
    pub fn accepts(&self, name: &str) -> bool {
        self.run(&format!("verify -crl_check_all -CAfile all.pem -CRLfile crl.pem {name}.pem")).is_ok()
    }
}
