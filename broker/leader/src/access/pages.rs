//! Users and roles for other nodes, a page at a time. A node that is a few changes behind gets only those.

use std::time::Duration;

use ledgermq_access::UserStatus;
use ledgermq_access::role::BLOCKED;
use ledgermq_edge::policy::users::wire::{ROLE_KEY, USER_KEY, entry_of_role, entry_of_user, selects};
use ledgermq_proto::admin as wire;
use ledgermq_state::Principal;
use prost::Message as _;
use tokio::time::Instant;

use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::kernel::leadership::barrier;
use crate::kernel::long_poll::LongPoll;

const PAGE_ENTRIES_MAX: usize = 1_000;
/// A page ends with the entry that reaches this size.
const PAGE_BYTES_MAX: usize = 1024 * 1024;

/// Returns when the users or roles differ from those that are known, or the time is up.
pub(crate) async fn read(kernel: &Kernel, asked: &wire::ReadAccess) -> Result<wire::AccessPage, Ended> {
    let known = asked.known.filter(|_| !asked.lacks_roles);
    let ends = Instant::now() + Duration::from_millis(asked.poll_ms);
    let mut poll = LongPoll::new(kernel, ends, kernel.waiters.users());
    while poll.next().await? {
        if !asked.after.is_empty() || known != Some(kernel.state.access_changed()) {
            barrier(kernel).await?;
            return Ok(page(kernel, asked, known));
        }
    }
    // The caller takes this response as a confirmation of its copy, which a deposed leader cannot give.
    barrier(kernel).await?;
    if known != Some(kernel.state.access_changed()) {
        return Ok(page(kernel, asked, known));
    }
    let (changed, lacks_roles) = (asked.known.unwrap_or_default(), asked.lacks_roles);
    Ok(wire::AccessPage { changed, lacks_roles, is_delta: true, ..wire::AccessPage::default() })
}

/// For nodes of older releases, to which every rule is a legacy one. They know neither roles nor areas.
pub(crate) async fn read_users(kernel: &Kernel, asked: &wire::ReadUsers) -> Result<wire::UsersPage, Ended> {
    let ends = Instant::now() + Duration::from_millis(asked.poll_ms);
    let mut poll = LongPoll::new(kernel, ends, kernel.waiters.users());
    let mut changed = 0;
    while poll.next().await? {
        changed = kernel.state.access_changed();
        if !asked.after.is_empty() || asked.known != Some(changed) {
            barrier(kernel).await?;
            let (after, only) = (format!("{USER_KEY}{}", asked.after), USER_KEY.to_owned());
            let page = page(kernel, &wire::ReadAccess { after, only, ..wire::ReadAccess::default() }, None);
            let next = page.next.strip_prefix(USER_KEY).unwrap_or_default().to_owned();
            let mut users: Vec<_> = page.entries.into_iter().filter_map(|entry| entry.user).collect();
            let blocked =
                kernel.state.roles().into_iter().find(|role| role.name == BLOCKED).unwrap_or_default();
            for user in users.iter_mut().filter_map(|stored| stored.user.as_mut()) {
                if blocked.members.contains(&user.username) {
                    UserStatus::Disabled.as_str().clone_into(&mut user.user_status);
                }
                // A Deny stays, and makes such a node reject the user.
                user.acl.retain(|rule| rule.decision != "Allow" || !rule.resource.starts_with("Admin:"));
            }
            return Ok(wire::UsersPage { changed: page.changed, users, next });
        }
    }
    Ok(wire::UsersPage { changed, ..wire::UsersPage::default() })
}

fn page(kernel: &Kernel, asked: &wire::ReadAccess, known: Option<u64>) -> wire::AccessPage {
    let (changed, is_delta, found) = kernel.state.access_since(known);
    let key_of = |principal: &Principal| match principal {
        Principal::User(name, _) => format!("{USER_KEY}{name}"),
        Principal::Role(name, _) => format!("{ROLE_KEY}{name}"),
    };
    let mut found: Vec<_> = found.into_iter().map(|principal| (key_of(&principal), principal)).collect();
    found.retain(|(key, _)| *key > asked.after && selects(&asked.only, key));
    found.sort_unstable_by(|one, other| one.0.cmp(&other.0));
    let (mut page, mut bytes) = (wire::AccessPage { changed, is_delta, ..wire::AccessPage::default() }, 0);
    for (key, principal) in found {
        if page.entries.len() >= PAGE_ENTRIES_MAX || bytes >= PAGE_BYTES_MAX {
            page.next = page.entries.last().map(|last| last.key.clone()).unwrap_or_default();
            break;
        }
        let entry = match principal {
            Principal::User(_, Some(user)) => entry_of_user(&user),
            Principal::Role(_, Some(role)) => entry_of_role(&role),
            Principal::User(_, None) | Principal::Role(_, None) => {
                wire::AccessEntry { key, ..Default::default() }
            }
        };
        bytes += entry.encoded_len();
        page.entries.push(entry);
    }
    page
}
