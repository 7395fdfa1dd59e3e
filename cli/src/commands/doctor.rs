//! `ledgermq doctor`: the health of a cluster with reasons and remedies, or the reason that it cannot be checked.
//!
//! The brokers make the diagnosis, which the console shows too. The exit status follows the convention of monitoring
//! plugins: 0 healthy, 1 warning, 2 critical, 3 unknown.

use std::io::ErrorKind;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use console::{Term, measure_text_width};
use ledgermq_client::{AccessPoint, AdminError};
use ledgermq_common::printable;
use ledgermq_proto::admin::{self as wire, Finding, HealthReport, Severity};
use serde_json::{Value, json};
use tokio::net::{TcpStream, lookup_host};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::connection::ConnectionArgs;
use crate::output;

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const UNKNOWN: u8 = 3;
/// The width of the longest severity, with its gap.
const INDENT: usize = 10;

#[derive(Debug, Args)]
pub struct DoctorArgs {
    #[command(flatten)]
    connection: ConnectionArgs,
    /// Print JSON instead of text.
    #[arg(long)]
    json: bool,
}

pub async fn run(arguments: DoctorArgs) -> anyhow::Result<ExitCode> {
    let (verdict, status, summary, report) = match examine(&arguments.connection).await {
        Ok((report, summary)) => {
            let status = match report.verdict() {
                Severity::Ok | Severity::Notice => 0,
                Severity::Warning => 1,
                Severity::Critical => 2,
            };
            (severity_name(report.verdict()), status, summary, report)
        }
        Err(findings) => {
            let summary = "the cluster could not be checked".to_owned();
            ("unknown", UNKNOWN, summary, HealthReport { findings, ..HealthReport::default() })
        }
    };
    if arguments.json {
        output::line(report_as_json(verdict, &report))?;
    } else {
        let width = Term::stdout().size_checked().map_or(usize::MAX, |(_, columns)| usize::from(columns));
        output::line(format_args!("{}: {summary}{}", verdict.to_uppercase(), as_text(&report, width)))?;
    }
    Ok(ExitCode::from(status))
}

/// The report with a summary of the cluster, or the obstacles.
async fn examine(connection: &ConnectionArgs) -> Result<(HealthReport, String), Vec<Finding>> {
    let invalid = |error: String| vec![obstacle("invalid_options", error, "See `ledgermq doctor --help`.")];
    let target = connection.target().map_err(|error| invalid(format!("{error:#}")))?;
    let access_points = &target.access_points;
    let probes: JoinSet<_> = access_points.iter().cloned().map(probe).collect();
    let mut closed: Vec<Finding> = probes.join_all().await.into_iter().flatten().collect();
    closed.sort_by(|a, b| a.message.cmp(&b.message));
    if closed.len() == access_points.iter().len() {
        return Err(closed);
    }
    let no_response = |error: String| {
        let remedy = "Name the client port of a broker or nameserver (8081 or 9876 by default). Pass --tls or \
                      --tls-ca if, and only if, that port uses TLS. A nameserver needs a running broker.";
        vec![obstacle("no_response", format!("The port is open, but {error}"), remedy)]
    };
    let client = target.connect_silently().await;
    let admin = client.map_err(|error| no_response(error.to_string()))?.admin();
    let (report, status) = tokio::join!(
        admin.check_health(wire::CheckHealthRequest::default()),
        admin.cluster_status(wire::ClusterStatusRequest {})
    );
    match (report, status) {
        (Ok(mut report), status) => {
            // Another access point has responded, so the endpoint names a cluster.
            let notices = closed.into_iter().map(|finding| {
                let remedy = match finding.code.as_str() {
                    "connection_refused" => {
                        "Start the node. If it has exited, its log has the reason.".to_owned()
                    }
                    _ => finding.remedy,
                };
                Finding { severity: Severity::Notice.into(), remedy, ..finding }
            });
            report.findings.extend(notices);
            Ok((report, status.map_or_else(|error| error.to_string(), |status| summary(&status))))
        }
        (Err(error @ AdminError::NoAnswer(_)), _) => Err(no_response(error.to_string())),
        (Err(error), Ok(_)) => {
            let remedy = "The health check needs a broker of this release. Use `ledgermq admin cluster status` \
                          until you have upgraded.";
            Err(vec![obstacle("unsupported", error.to_string(), remedy)])
        }
        (Err(error), Err(_)) => {
            let remedy = "Where access control is on, pass --access-key and --secret-key-file of a user with `Get` \
                          on the cluster. Otherwise check that --endpoint names a client port.";
            Err(vec![obstacle("rejected", error.to_string(), remedy)])
        }
    }
}

/// `None` if the access point accepts a connection.
async fn probe(AccessPoint { host, port }: AccessPoint) -> Option<Finding> {
    let addresses: Vec<_> = match timeout(PROBE_TIMEOUT, lookup_host((host.as_str(), port))).await {
        Ok(Ok(addresses)) => addresses.collect(),
        _ => {
            let remedy = "Correct --endpoint or LEDGERMQ_ENDPOINT, or check DNS on this machine.";
            return Some(obstacle(
                "unknown_host",
                format!("The host name {host} cannot be resolved."),
                remedy,
            ));
        }
    };
    let connected = timeout(PROBE_TIMEOUT, TcpStream::connect(addresses.as_slice())).await;
    let error = connected.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into())).err()?;
    let address = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    Some(if error.kind() == ErrorKind::ConnectionRefused {
        let remedy = "Start the node (`ledgermq dev` starts a local cluster), or name a running one with --endpoint \
                      or LEDGERMQ_ENDPOINT. If it has exited, its log has the reason.";
        obstacle("connection_refused", format!("Nothing listens on {address}."), remedy)
    } else {
        let remedy = "Check that the machine is up, and that no firewall blocks the port.";
        obstacle("host_unreachable", format!("Cannot connect to {address}: {error}."), remedy)
    })
}

fn obstacle(code: &str, message: String, remedy: &str) -> Finding {
    let (code, remedy) = (code.to_owned(), remedy.to_owned());
    Finding { severity: Severity::Critical.into(), code, message, remedy, ..Finding::default() }
}

pub fn summary(status: &wire::ClusterStatusResponse) -> String {
    let reachable = status.nodes.iter().filter(|node| node.reachable).count();
    let groups = || status.groups.iter().filter(|group| !group.standby);
    format!(
        "cluster {}, brokers up {reachable}/{}, broker groups with a leader {}/{}",
        status.cluster,
        status.nodes.len(),
        groups().filter(|group| group.leader != 0).count(),
        groups().count()
    )
}

pub fn severity_name(severity: Severity) -> &'static str {
    match severity {
        Severity::Ok => "ok",
        Severity::Notice => "notice",
        Severity::Warning => "warning",
        Severity::Critical => "critical",
    }
}

fn as_text(report: &HealthReport, width: usize) -> String {
    let mut text = String::new();
    for finding in &report.findings {
        let severity = severity_name(finding.severity()).to_uppercase();
        let message = wrap(&format!("{} [{}]", finding.message, finding.code), width);
        text.push_str(&format!(
            "\n\n{severity:INDENT$}{message}\n{:INDENT$}{}",
            "",
            wrap(&finding.remedy, width)
        ));
    }
    if report.omitted > 0 {
        let omitted = report.omitted;
        text.push_str(&format!(
            "\n\n{omitted} similar findings are omitted; see `ledgermq admin group stats`."
        ));
    }
    text
}

/// Breaks an indented paragraph at spaces. A command in backticks stays on one line, so that it can be copied.
fn wrap(paragraph: &str, width: usize) -> String {
    let (paragraph, mut is_command) = (printable::one_line(paragraph), false);
    let words = paragraph.split(|c| {
        is_command ^= c == '`';
        c == ' ' && !is_command
    });
    let (mut text, mut used) = (String::new(), INDENT);
    for word in words {
        let length = measure_text_width(word);
        if used > INDENT && used + 1 + length > width {
            text.push_str(&format!("\n{:INDENT$}", ""));
            used = INDENT;
        } else if used > INDENT {
            text.push(' ');
            used += 1;
        }
        text.push_str(word);
        used += length;
    }
    text
}

pub fn report_as_json(verdict: &str, report: &HealthReport) -> Value {
    let findings = report.findings.iter().map(|finding| {
        let named = |name: &str| Some(name.to_owned()).filter(|name| !name.is_empty());
        json!({
            "severity": severity_name(finding.severity()), "code": finding.code, "message": finding.message,
            "remedy": finding.remedy, "node": Some(finding.node).filter(|node| *node != 0),
            "group": named(&finding.group), "topic": named(&finding.topic),
            "consumer_group": named(&finding.consumer_group), "count": finding.count,
            "detail": named(&finding.detail),
        })
    });
    json!({ "verdict": verdict, "findings": findings.collect::<Value>(), "omitted": report.omitted })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finding_is_wrapped_around_its_command_and_a_name_cannot_add_a_line() {
        let finding =
            obstacle("x", "Group a\nOK has a problem.".to_owned(), "Run `ledgermq admin retention` now.");
        let text = as_text(&HealthReport { findings: vec![finding], ..HealthReport::default() }, 30);
        let lines: Vec<&str> = text.lines().skip(2).map(str::trim).collect();
        assert_eq!(
            lines,
            ["CRITICAL  Group a\\nOK has a", "problem. [x]", "Run", "`ledgermq admin retention`", "now."]
        );
    }
}
