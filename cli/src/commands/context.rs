//! `ledgermq context`: remembers how to reach a cluster.

use std::process::ExitCode;

use anyhow::Context as _;
use clap::Subcommand;
use serde_json::{Value, json};

use super::connection::ConnectionArgs;
use crate::contexts::{self, Context, Contexts};
use crate::output;
use crate::table::table;

#[derive(Debug, Subcommand)]
pub enum ContextCommand {
    /// Save the connection options under a name, in a file that only you can read.
    ///
    /// The authority and the secret key are copied. A client certificate or a token is read from its file each time.
    Add {
        name: String,
        #[command(flatten)]
        connection: Box<ConnectionArgs>,
        /// Also select the context.
        #[arg(long)]
        select: bool,
        /// Overwrite the context if it exists.
        #[arg(long)]
        replace: bool,
    },
    /// List the contexts.
    #[command(alias = "ls")]
    List {
        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// Show a context, without its secret key.
    Show {
        /// Default: the context in use.
        name: Option<String>,
        /// Print JSON instead of text.
        #[arg(long)]
        json: bool,
    },
    /// Use this context for all commands that have neither --endpoint nor --context.
    Select { name: String },
    /// Use no context by default.
    Unselect,
    /// Delete a context.
    #[command(alias = "rm")]
    Remove { name: String },
}

pub fn run(command: ContextCommand) -> anyhow::Result<ExitCode> {
    let contexts = Contexts::of_this_user()?;
    let text = match command {
        ContextCommand::Add { name, connection, select: selects, replace } => {
            let path = contexts.write(&name, &connection.as_context()?, replace)?;
            let next = match selects {
                true => select(&contexts, &name)?,
                false => format!("use it with --context {name}, or run `ledgermq context select {name}`"),
            };
            format!("saved context {name} in {}\n{next}", path.display())
        }
        ContextCommand::List { json } => return list(&contexts, json),
        ContextCommand::Show { name, json } => {
            let name = name.map_or_else(Contexts::current, |name| Ok(Some(name)))?;
            let name = name.context("no context is selected; see `ledgermq context list`")?;
            let shown = describe(&contexts, &name, &contexts.read(&name)?)?;
            let line = |field| format!("{field:<10}{}", shown[field].as_str().unwrap_or_default());
            match json {
                true => shown.to_string(),
                false => ["name", "endpoint", "tls", "identity", "file"].map(line).join("\n"),
            }
        }
        ContextCommand::Select { name } => select(&contexts, &name)?,
        ContextCommand::Unselect => {
            contexts.select("")?;
            warn_of_variables();
            "no context is selected".to_owned()
        }
        ContextCommand::Remove { name } => {
            contexts.remove(&name)?;
            if contexts.selected()?.as_ref() == Some(&name) {
                contexts.select("")?;
                format!("removed context {name}; no context is selected")
            } else {
                format!("removed context {name}")
            }
        }
    };
    output::line(text)?;
    Ok(ExitCode::SUCCESS)
}

fn select(contexts: &Contexts, name: &str) -> anyhow::Result<String> {
    let context = contexts.read(name)?;
    contexts.select(name)?;
    warn_of_variables();
    Ok(format!("selected context {name}: commands go to {}", context.endpoint))
}

fn warn_of_variables() {
    for variable in ["LEDGERMQ_ENDPOINT", contexts::VARIABLE] {
        if std::env::var_os(variable).is_some_and(|value| !value.is_empty()) {
            output::note(format_args!("warning: {variable} is set, and overrides the selection"));
        }
    }
}

/// A context that cannot be read fails the command, and hides no other.
fn list(contexts: &Contexts, json: bool) -> anyhow::Result<ExitCode> {
    let (mut rows, mut status) = (Vec::new(), ExitCode::SUCCESS);
    for name in contexts.names()? {
        match contexts.read(&name) {
            Ok(context) => rows.push(describe(contexts, &name, &context)?),
            Err(error) => {
                output::note(format_args!("{error:#}"));
                status = ExitCode::FAILURE;
            }
        }
    }
    let mut table = table(&["context", "in use", "endpoint", "tls", "identity"]);
    for row in &rows {
        let text = |field| row[field].as_str().unwrap_or_default().to_owned();
        let in_use = if row["in_use"] == true { "yes" } else { "no" };
        table.add_row([text("name"), in_use.to_owned(), text("endpoint"), text("tls"), text("identity")]);
    }
    output::line(if json { Value::from(rows).to_string() } else { table.to_string() })?;
    Ok(status)
}

fn describe(contexts: &Contexts, name: &str, context: &Context) -> anyhow::Result<Value> {
    let identity = match (&context.access_key, &context.token_file, &context.tls_cert) {
        (Some(user), _, _) => format!("user {user}"),
        (None, Some(path), _) => format!("token {}", path.display()),
        (None, None, Some(path)) => format!("certificate {}", path.display()),
        (None, None, None) => "anonymous".to_owned(),
    };
    Ok(json!({
        "name": name,
        "in_use": Contexts::current()?.as_deref() == Some(name),
        "endpoint": context.endpoint,
        "tls": super::connection::Encryption::of(context)?.name(),
        "identity": identity,
        "file": contexts.path(name)?.to_string_lossy(),
    }))
}
