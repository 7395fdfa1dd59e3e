//! Brokers that come to a running cluster of children on loopback, and those that go for good.

use std::fs;

use anyhow::bail;
use ledgermq_broker_config::{BrokerConfig, GroupEntry, NodeEntry};

use super::{Cluster, Member, Process, Running, free_ports, start_disk, start_process};

impl Cluster {
    /// Starts a broker with the configuration of another one and itself among the members of all groups, as an
    /// operator does before `add-node`. Answers its peer address.
    pub fn start_newcomer(&mut self, id: u64, like: Member) -> anyhow::Result<String> {
        self.start_like(id, like, |config| config.groups.iter_mut().for_each(|group| group.members.push(id)))
    }

    /// Likewise, as a member of nothing but a new group that stands by. The others get the group into their
    /// configuration, for their next start.
    pub fn start_with_group(
        &mut self,
        id: u64,
        like: Member,
        group: (u32, &str),
        others: &[u64],
    ) -> anyhow::Result<()> {
        let members = [others, &[id]].concat();
        let group = GroupEntry {
            id: group.0,
            name: group.1.to_owned(),
            members,
            standby: true,
            leader_zones: Vec::new(),
        };
        self.start_like(id, like, |config| config.groups.push(group))?;
        let BrokerConfig { nodes, groups, .. } = self.config_of(Member::Broker(id))?;
        for other in others.iter().copied().map(Member::Broker) {
            let config =
                BrokerConfig { nodes: nodes.clone(), groups: groups.clone(), ..self.config_of(other)? };
            self.write_config(other, &config)?;
        }
        Ok(())
    }

    /// Kills it and removes its data; it is no member of this cluster any more.
    pub fn scrap(&mut self, member: Member) -> anyhow::Result<()> {
        self.kill(member)?;
        self.members.remove(&member);
        Ok(fs::remove_dir_all(self.data_dir(member))?)
    }

    fn start_like(
        &mut self,
        id: u64,
        like: Member,
        change: impl FnOnce(&mut BrokerConfig),
    ) -> anyhow::Result<String> {
        let member = Member::Broker(id);
        let [client, peer, http] = free_ports(3)?[..] else { bail!("three ports are needed") };
        let at = |port: u16| format!("127.0.0.1:{port}");
        let mut config = self.config_of(like)?;
        config.node.id = id;
        (config.listen.client, config.listen.peer, config.listen.http) = (at(client), at(peer), at(http));
        let web = if self.plan.web { free_ports(1)?.pop().map(at) } else { None };
        config.listen.web = web.clone().unwrap_or_default();
        let kafka = if self.plan.kafka { free_ports(1)?.pop().map(at) } else { None };
        config.listen.kafka = kafka.clone().unwrap_or_default();
        let mqtt = if self.plan.mqtt { free_ports(1)?.pop().map(at) } else { None };
        config.listen.mqtt = mqtt.clone().unwrap_or_default();
        config.storage.data_dir = std::path::absolute(self.data_dir(member))?;
        config.nodes.push(NodeEntry { id, peer: at(peer), client: at(client), ..NodeEntry::default() });
        change(&mut config);
        self.write_config(member, &config)?;
        let disk = self.plan.faulty_disks.then(|| start_disk(&self.plan, member)).transpose()?;
        let running = Running {
            access_point: at(client),
            http: Some(at(http)),
            remoting_nameserver: None,
            web,
            kafka,
            mqtt,
            process: Process::Child(start_process(&self.plan, member, None, None)?),
            paused: false,
            clock: None,
            disk,
        };
        self.members.insert(member, running);
        Ok(at(peer))
    }
}
