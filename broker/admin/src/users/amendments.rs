//! Changes that depend on a user's present rules or secret. The leader rejects one if the user has changed since it was
//! read, and it is then computed again, so concurrent changes through different nodes do not overwrite each other.

use std::collections::BTreeMap;

use ledgermq_access::scram::{Credentials, Hash, ITERATIONS, Salted};
use ledgermq_access::{User, check_name};
use ledgermq_common::features;
use ledgermq_edge::policy::users::wire::{USER_KEY, entry_of_user, read_user};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::change_user_request::Change as Step;
use ledgermq_proto::admin::group_operation::Operation;

use super::{await_propagation, read_entries, stored, validate};
use crate::audit::stored_event;
use crate::{Cluster, Error, ErrorKind, Result};

impl Cluster {
    /// All users, with their rules and their encrypted secrets.
    pub async fn stored_users(&self) -> Result<Vec<User>> {
        let entries = read_entries(&self.as_node(), USER_KEY).await?;
        let users = entries.iter().filter_map(|entry| read_user(entry).transpose());
        users.map(|user| user.map_err(|illegal| Error::internal(illegal.to_string()))).collect()
    }

    /// `edit` returns the change of the user's rules, or `None` if they need none.
    pub async fn amend_rules(
        &self,
        name: &str,
        edit: impl Fn(&User) -> Result<Option<Step>> + Sync,
    ) -> Result<()> {
        self.amend(name, &|user| {
            let why = || format!("user {name} does not exist; create it before its rules");
            let change = edit(user.ok_or_else(|| Error::not_found(why()))?)?;
            let mut request = wire::ChangeUserRequest { change, ..Default::default() };
            if request.change.is_none() {
                return Ok(None);
            }
            validate(&mut request).map(|(_, what)| Some((request, what)))
        })
        .await
    }

    /// The iterations of each SCRAM mechanism with which the user can authenticate.
    pub fn scram_iterations(&self, user: &User) -> Result<BTreeMap<Hash, u32>> {
        Ok(match Credentials::of(&self.secret_of(user)?) {
            Some(stored) => stored.0.iter().map(|(hash, of)| (*hash, of.iterations.get())).collect(),
            None => Hash::ALL.map(|hash| (hash, ITERATIONS.get())).into(),
        })
    }

    /// Sets or removes a salted password, and creates the user if it does not exist. A user keeps its rules when its last
    /// one is removed. A user with a password keeps that, because its other clients depend on it.
    pub async fn set_scram_credential(&self, name: &str, hash: Hash, salted: Option<&Salted>) -> Result<()> {
        let has_credential = async || {
            let user = stored(&self.as_node(), name).await?;
            user.map_or(Ok(false), |user| self.scram_iterations(&user).map(|of| of.contains_key(&hash)))
        };
        if salted.is_none() && !has_credential().await? {
            return Err(Error::not_found(format!("user {name} has no credential for this mechanism")));
        }
        self.amend(name, &|user| {
            let secret = user.map(|user| self.secret_of(user)).transpose()?;
            let mut credentials = match secret.map(|secret| (Credentials::of(&secret), secret)) {
                None => Credentials::default(),
                Some((Some(credentials), _)) => credentials,
                Some((None, password)) if salted.is_some_and(|of| of.is_of(hash, &password)) => return Ok(None),
                Some((None, _)) => {
                    return Err(Error::invalid_argument(format!(
                        "user {name} has a password for all protocols; change it with `ledgermq admin user update`, \
                         or delete the user with `ledgermq admin user delete`"
                    )));
                }
            };
            let replaced = match salted {
                Some(salted) => credentials.0.insert(hash, salted.clone()),
                None => credentials.0.remove(&hash),
            };
            if replaced.as_ref() == salted {
                return Ok(None);
            }
            let sealed = self.edge().guard().keys().seal(name, &credentials.to_secret());
            let sealed = sealed.map_err(|error| Error::failed_precondition(format!("{error}: set access.key_file")))?;
            let (step, what) = match user {
                Some(_) => (Step::Update(wire::UpdateUser::default()), "update"),
                None => (Step::Create(wire::CreateUser::default()), "create"),
            };
            let (change, sealed_password) = (Some(step), sealed.into());
            Ok(Some((wire::ChangeUserRequest { change, sealed_password, ..Default::default() }, what)))
        })
        .await
    }

    fn secret_of(&self, user: &User) -> Result<Vec<u8>> {
        self.edge().guard().keys().open(&user.name, &user.secret).ok_or_else(|| {
            Error::failed_precondition(format!(
                "no key in access.key_file decrypts the secret of user {}",
                user.name
            ))
        })
    }

    async fn amend(
        &self,
        name: &str,
        edit: &(dyn Fn(Option<&User>) -> Result<Amendment> + Sync),
    ) -> Result<()> {
        check_name(name)?;
        let (home, node) = (self.home()?, self.as_node());
        if !self.edge().router().all_know(self.context(), &home, features::USER_AMENDMENTS).await? {
            return Err(Error::failed_precondition(format!(
                "this change needs feature level {}; raise it with `ledgermq admin cluster upgrade`, or use \
                 `ledgermq admin user` and `ledgermq admin acl`",
                features::USER_AMENDMENTS
            )));
        }
        let mut user = stored(&node, name).await?;
        // Each further round follows a change by someone else, and the deadline ends the calls.
        while let Some((request, what)) = edit(user.as_ref())? {
            let change = wire::ChangeStoredUser {
                change: Some(wire::ChangeUserRequest { username: name.to_owned(), ..request }),
                deed: Some(stored_event(self.context(), format!("{what} user {name}"))),
            };
            let amend = wire::AmendUser { change: Some(change), expected: user.as_ref().map(entry_of_user) };
            match self.operate(&home, Operation::AmendUser(amend)).await {
                Ok(changed) => {
                    await_propagation(self, changed, user.is_none()).await;
                    break;
                }
                Err(error) if error.kind == ErrorKind::FailedPrecondition => {
                    let expected = std::mem::replace(&mut user, stored(&node, name).await?);
                    if user == expected {
                        return Err(error);
                    }
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// A request without its user name, and the verb for its audit event. `None` if nothing is to change.
type Amendment = Option<(wire::ChangeUserRequest, &'static str)>;
