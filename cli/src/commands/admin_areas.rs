//! The areas of `ledgermq admin` as commands of their own: `ledgermq topic list`.

use clap::error::ErrorKind;
use clap::{ArgMatches, Args as _, Command, Error, FromArgMatches, Subcommand};

use super::admin::{AdminArgs, AdminOptions, Area};

#[derive(Debug)]
pub struct TopLevelArea(pub AdminArgs);

impl Subcommand for TopLevelArea {
    fn augment_subcommands(command: Command) -> Command {
        // Not `augment_args` on each area, which would replace its description.
        let options = AdminOptions::augment_args(Command::new(""));
        let areas = Area::augment_subcommands(Command::new(""));
        areas.get_subcommands().fold(command, |command, area| {
            command.subcommand(area.clone().display_order(None).args(options.get_arguments()))
        })
    }

    fn augment_subcommands_for_update(command: Command) -> Command {
        Self::augment_subcommands(command)
    }

    fn has_subcommand(name: &str) -> bool {
        Area::has_subcommand(name)
    }
}

impl FromArgMatches for TopLevelArea {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let (_, below) = matches.subcommand().ok_or_else(|| Error::new(ErrorKind::MissingSubcommand))?;
        Ok(Self(AdminArgs {
            options: AdminOptions::from_arg_matches(below)?,
            area: Area::from_arg_matches(matches)?,
        }))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}
