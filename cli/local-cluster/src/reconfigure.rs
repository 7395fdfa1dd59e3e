//! Edits of the members' configuration files. An edit takes effect at the member's next start.

use std::path::Path;

use anyhow::Context as _;
use ledgermq_broker_config::{BrokerConfig, GroupEntry, NodeEntry};
use ledgermq_client::Credentials;

use super::{Cluster, Member, layout};

impl Cluster {
    /// Sets `key` of `[section]` in the member's configuration file.
    pub fn set(
        &self,
        member: Member,
        section: &str,
        key: &str,
        value: impl Into<toml::Value>,
    ) -> anyhow::Result<()> {
        set(&self.config_path(member), section, key, value.into())
    }

    /// From their next start on, the brokers get this `--set` after all others.
    pub fn override_setting(&mut self, assignment: String) {
        self.plan.broker_settings.push(assignment);
    }

    /// Signs the admin requests of this handle with these credentials. No configuration changes.
    pub fn set_administrator(&mut self, administrator: Credentials) {
        self.plan.administrator = Some(administrator);
    }

    /// Lists exactly the current brokers in every broker's `[[nodes]]` and in the `members` of its groups.
    pub fn update_configs(&self) -> anyhow::Result<()> {
        let nodes = self.node_entries()?;
        self.edit_brokers(|config| {
            config.nodes.clone_from(&nodes);
            for group in &mut config.groups {
                group.members = nodes.iter().map(|node| node.id).collect();
            }
        })
    }

    /// The nodes that the plan gives the group, or else all current brokers.
    pub fn members_of(&self, group: u32) -> Vec<u64> {
        let id = |member| if let Member::Broker(id) = member { Some(id) } else { None };
        self.plan.members.get(&group).cloned().unwrap_or_else(|| self.members().filter_map(id).collect())
    }

    /// Empty for a nameserver, and without zones.
    pub fn zone_of(&self, member: Member) -> &'static str {
        if let Member::Broker(id) = member { self.plan.zone_of(id) } else { "" }
    }

    /// Deletes a group from every broker's configuration.
    pub fn unconfigure_group(&self, id: u32) -> anyhow::Result<()> {
        self.edit_brokers(|config| config.groups.retain(|group| group.id != id))
    }

    /// Adds a standby group to every broker's configuration. The other groups keep their `members`.
    pub fn configure_standby_group(&self, id: u32, name: &str) -> anyhow::Result<()> {
        let nodes = self.node_entries()?;
        self.edit_brokers(|config| {
            config.nodes.retain(|listed| nodes.iter().all(|node| node.id != listed.id));
            config.nodes.extend(nodes.iter().cloned());
            let (members, leader_zones) = (self.members_of(id), self.plan.leader_zones.clone());
            config.groups.push(GroupEntry {
                id,
                name: name.to_owned(),
                members,
                standby: true,
                leader_zones,
            });
        })
    }

    /// Each broker's entry in its own configuration.
    fn node_entries(&self) -> anyhow::Result<Vec<NodeEntry>> {
        let own_entry = |member| {
            let config = self.config_of(member)?;
            let own = config.nodes.into_iter().find(|node| node.id == config.node.id);
            own.with_context(|| format!("{member} is missing in its own [[nodes]]"))
        };
        self.brokers().map(own_entry).collect()
    }

    fn edit_brokers(&self, edit: impl Fn(&mut BrokerConfig)) -> anyhow::Result<()> {
        self.brokers().try_for_each(|member| {
            let mut config = self.config_of(member)?;
            edit(&mut config);
            self.write_config(member, &config)
        })
    }

    pub(super) fn config_of(&self, member: Member) -> anyhow::Result<BrokerConfig> {
        Ok(toml::from_str(&read(&self.config_path(member))?)?)
    }

    pub(super) fn write_config(&self, member: Member, config: &BrokerConfig) -> anyhow::Result<()> {
        layout::write(&self.config_path(member), &layout::changed(config, &BrokerConfig::default())?)
    }
}

pub(super) fn set(path: &Path, section: &str, key: &str, value: toml::Value) -> anyhow::Result<()> {
    let mut config: toml::Table = read(path)?.parse()?;
    let table = config.entry(section).or_insert_with(|| toml::Table::new().into()).as_table_mut();
    let table = table.with_context(|| format!("{section} in {} is not a section", path.display()))?;
    table.insert(key.to_owned(), value);
    layout::write(path, &toml::to_string(&config)?)
}

fn read(path: &Path) -> anyhow::Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}
