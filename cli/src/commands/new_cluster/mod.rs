//! `ledgermq config new` and `config certificate`: the files of a secured cluster.
//!
//! | In the new directory | Holds |
//! |---|---|
//! | a folder for each node | its configuration, the shared secrets, and its certificate |
//! | `ca.pem` | the certificate of the authority, for clients |
//! | `admin-secret` | the secret of the first user |
//! | `authority/` | the key of the authority, which no node gets |

mod authority;
mod plan;

use std::fs::{self, DirBuilder, OpenOptions, Permissions};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use ledgermq_common::input;

use self::authority::{Authority, NODE_DAYS};
use self::plan::{CLIENT_PORT, Layout, Plan};
use crate::contexts::{Context, Contexts};
use crate::output;

const DIRECTORY: &str = "ledgermq-cluster";
const ADMINISTRATOR: &str = "admin";
const AUTHORITY_KEY: &str = "authority/ca.key";
const PRIVATE: u32 = 0o600;
const PUBLIC: u32 = 0o644;
const NAME_CHARS_MAX: usize = 64;

#[derive(Debug, Args)]
pub struct NewArgs {
    /// Host names or IP addresses of the machines, as clients and other nodes reach them. With loopback addresses, such
    /// as 127.0.0.1,127.0.0.2,127.0.0.3, the nodes run on this machine from their folders.
    #[arg(long, value_delimiter = ',', value_parser = plan::host, value_name = "HOSTS", required_unless_present = "compose")]
    nodes: Vec<String>,
    /// Write a cluster for Docker Compose on this machine. --nodes then names its services.
    #[arg(long)]
    compose: bool,
    /// Name of the cluster and of its context.
    #[arg(long, default_value = "main", value_parser = name)]
    name: String,
    /// A further name or address for every certificate, such as that of a load balancer. May be repeated.
    #[arg(long = "alias", value_delimiter = ',', value_parser = plan::host, value_name = "HOST")]
    aliases: Vec<String>,
    /// Directory to create.
    #[arg(long, default_value = DIRECTORY, value_name = "DIR")]
    out: PathBuf,
}

#[derive(Debug, Args)]
pub struct CertificateArgs {
    /// Host names and IP addresses of the node.
    #[arg(required = true, value_delimiter = ',', value_parser = plan::host, value_name = "HOST")]
    hosts: Vec<String>,
    /// Directory that `config new` created.
    #[arg(long, default_value = DIRECTORY, value_name = "DIR")]
    cluster: PathBuf,
    /// Directory to create, for tls.pem and tls.key.
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
}

fn name(text: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
    match text.len() <= NAME_CHARS_MAX
        && text.starts_with(char::is_alphanumeric)
        && text.chars().all(is_allowed)
    {
        true => Ok(text.to_owned()),
        false => Err(format!(
            "use 1 to {NAME_CHARS_MAX} of the characters A-Z a-z 0-9 _ -, and begin with a letter or a digit"
        )),
    }
}

pub fn create(arguments: &NewArgs) -> anyhow::Result<()> {
    let NewArgs { nodes, compose, name, aliases, out } = arguments;
    let plan = Plan::new(name, nodes, *compose, out)?;
    let contexts = Contexts::of_this_user()?;
    ensure!(
        !contexts.path(name)?.exists(),
        "context {name} exists; choose another --name, or run `ledgermq context remove {name}`"
    );
    // That context would take effect as soon as it exists.
    ensure!(
        contexts.selected()?.as_ref() != Some(name),
        "the missing context {name} is selected; run `ledgermq context unselect` first"
    );
    in_new_directory(out, || contexts.write(name, &write_cluster(&plan, aliases, out)?, false).map(drop))?;
    let directory = for_shell(out);
    output::line(format_args!(
        "Wrote the cluster {name} to {directory}, and the context {name}. Both contain secrets.\n\n\
         Next:\n  {}\n\n\
         Clients connect with TLS ({directory}/ca.pem) and a user ({ADMINISTRATOR}, {directory}/admin-secret):\n{}",
        plan.next_commands(&directory).join("\n  "),
        plan.addresses(),
    ))?;
    if plan.hosts.len() < 3 {
        output::note("warning: with fewer than three nodes, the loss of one stops the cluster");
    }
    Ok(())
}

/// Returns the context of the first user.
fn write_cluster(plan: &Plan, aliases: &[String], out: &Path) -> anyhow::Result<Context> {
    let authority = Authority::generate()?;
    let authority_pem = authority.certificate_pem()?;
    let (access_key, cluster_secret, secret) = (random_hex::<32>(), random_hex::<32>(), random_hex::<16>());
    write(&out.join(".gitignore"), "*\n", PUBLIC)?;
    write(&out.join("ca.pem"), &authority_pem, PUBLIC)?;
    write(&out.join("admin-secret"), &format!("{secret}\n"), PRIVATE)?;
    make_directory(&out.join("authority"), 0o700)?;
    write(&out.join(AUTHORITY_KEY), &authority.key_pem(), PRIVATE)?;
    // A container reads them as another user.
    let (folder_mode, mode) = if plan.layout == Layout::Compose { (0o755, PUBLIC) } else { (0o700, PRIVATE) };
    for (index, host) in plan.hosts.iter().enumerate() {
        let folder = out.join(plan::folder(host));
        let issued = authority.issue(&[std::slice::from_ref(host), aliases].concat())?;
        make_directory(&folder, folder_mode)?;
        for (name, text) in [
            ("broker.toml", plan.broker_toml(index)?),
            ("access-key", format!("{access_key}\n")),
            ("cluster-secret", format!("{cluster_secret}\n")),
            ("first-administrator", format!("{ADMINISTRATOR}:{secret}\n")),
            ("tls.pem", issued.certificate_pem),
            ("tls.key", issued.key_pem),
            ("ca.pem", authority_pem.clone()),
        ] {
            write(&folder.join(name), &text, mode)?;
        }
        if plan.layout == Layout::Machines {
            write(&folder.join("install.sh"), include_str!("install.sh"), 0o700)?;
        }
    }
    if plan.layout == Layout::Compose {
        write(&out.join("docker-compose.yml"), &plan.compose_file()?, PUBLIC)?;
    }
    Ok(Context {
        endpoint: plan.all_public(CLIENT_PORT, ";"),
        access_key: Some(ADMINISTRATOR.to_owned()),
        secret_key: Some(secret),
        authority: Some(authority_pem),
        ..Context::default()
    })
}

pub fn issue(CertificateArgs { hosts, cluster, out }: &CertificateArgs) -> anyhow::Result<()> {
    let path = cluster.join(AUTHORITY_KEY);
    let unusable = || format!("cannot use the key of the authority in {} (--cluster)", path.display());
    let key = input::read_secret_file(&path).with_context(unusable)?;
    let issued = Authority::from_key(&key).with_context(unusable)?.issue(hosts)?;
    in_new_directory(out, || {
        write(&out.join("tls.pem"), &issued.certificate_pem, PUBLIC)?;
        write(&out.join("tls.key"), &issued.key_pem, PRIVATE)
    })?;
    let (hosts, out) = (hosts.join(", "), out.display());
    output::line(format_args!(
        "Wrote tls.pem and tls.key for {hosts} to {out}. They are valid for {NODE_DAYS} days."
    ))?;
    Ok(())
}

/// Creates the directory, and removes it again if it cannot be filled.
fn in_new_directory(path: &Path, fill: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            bail!("{} exists, and is never overwritten; choose another --out", path.display())
        }
        created => created.with_context(|| format!("cannot create {}", path.display()))?,
    }
    fill().inspect_err(|_| drop(fs::remove_dir_all(path)))
}

/// The mode does not depend on the umask.
fn make_directory(path: &Path, mode: u32) -> anyhow::Result<()> {
    fs::create_dir(path)
        .and_then(|()| fs::set_permissions(path, Permissions::from_mode(mode)))
        .with_context(|| format!("cannot create {}", path.display()))
}

fn write(path: &Path, text: &str, mode: u32) -> anyhow::Result<()> {
    let written =
        OpenOptions::new().write(true).create_new(true).mode(PRIVATE).open(path).and_then(|mut file| {
            file.write_all(text.as_bytes())?;
            file.set_permissions(Permissions::from_mode(mode))?;
            file.sync_all()
        });
    written.with_context(|| format!("cannot write {}", path.display()))
}

/// `rand`'s default generator is cryptographically secure, and the kernel seeds it.
fn random_hex<const BYTES: usize>() -> String {
    rand::random::<[u8; BYTES]>().iter().map(|byte| format!("{byte:02x}")).collect()
}

fn for_shell(path: &Path) -> String {
    let text = path.components().collect::<PathBuf>().to_string_lossy().into_owned();
    let text = if text.starts_with('-') || text.contains(':') && path.is_relative() {
        format!("./{text}")
    } else {
        text
    };
    match text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c)) {
        true => text,
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}
