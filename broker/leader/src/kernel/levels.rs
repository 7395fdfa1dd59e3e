//! Rejects what needs a higher feature level than the broker group has.

use ledgermq_common::{FeatureLevel, features};
use ledgermq_edge::request::{Code, Refused};
use ledgermq_state::{Command, RequiredLevel};

use super::Kernel;

impl Kernel {
    /// A member that runs an older release would stop at such an entry, at every start.
    pub(super) fn check_feature_level(&self, command: &[u8]) -> Result<(), Refused> {
        let Some(RequiredLevel { command, level: required }) = Command::required_level(command) else {
            return Err(Refused::new(Code::InternalServerError, "a command of an unknown kind was proposed"));
        };
        let level = self.state.feature_level();
        if level >= required {
            return Ok(());
        }
        let message = format!(
            "{command} needs feature level {required}, and broker group {} is at level {level}; once all its \
             nodes run this release, raise the level with `ledgermq admin cluster upgrade`",
            self.name
        );
        Err(Refused::new(Code::PreconditionFailed, message))
    }

    /// Rejects the creation of a name that a member of an older release could not parse.
    pub(crate) fn check_name(&self, kind: &str, name: &str, required: FeatureLevel) -> Result<(), Refused> {
        let level = self.state.feature_level();
        if level >= required {
            return Ok(());
        }
        let why = format!(
            "{kind} {name} needs feature level {required}, and broker group {} is at level {level}; once all its \
             nodes run this release, raise the level with `ledgermq admin cluster upgrade`",
            self.name
        );
        Err(Refused::new(Code::PreconditionFailed, why))
    }
}

/// Rejects a request that needs the coordinator's commands while a replica may not know them.
pub(crate) fn check_coordinator_level(kernel: &Kernel) -> Result<(), Refused> {
    let (level, required) = (kernel.state.feature_level(), features::GROUP_COORDINATOR);
    if level >= required {
        return Ok(());
    }
    let message = format!(
        "broker group {} is at feature level {level}, and coordinated consumer groups need level {required}: once \
         all its brokers run this release, raise the level with `ledgermq admin cluster upgrade`",
        kernel.name,
    );
    Err(Refused::new(Code::PreconditionFailed, message))
}

pub(crate) fn check_roster_level(kernel: &Kernel) -> Result<(), Refused> {
    let (level, needed) = (kernel.state.feature_level(), features::ROSTERS);
    if level >= needed {
        return Ok(());
    }
    let why = format!(
        "broker group {} is at feature level {level}, and this needs level {needed}: once all its brokers run \
         this release, raise it with `ledgermq admin cluster upgrade`",
        kernel.name
    );
    Err(Refused::new(Code::PreconditionFailed, why))
}

pub(crate) fn require_level(kernel: &Kernel, required: FeatureLevel, what: &str) -> Result<(), Refused> {
    let level = kernel.state.feature_level();
    if level >= required {
        return Ok(());
    }
    let why = format!(
        "{what} needs feature level {required}, and broker group {} is at level {level}; once all its nodes run \
         this release, raise the level with `ledgermq admin cluster upgrade`",
        kernel.name
    );
    Err(Refused::new(Code::PreconditionFailed, why))
}
