//! Assembles the parts of the edge.

use std::sync::Arc;

use ledgermq_common::clock::Clock;
use ledgermq_peers::Connect;

use crate::consume::Consumer;
use crate::kafka::Kafka;
use crate::metadata::Metadata;
use crate::mqtt::Mqtt;
use crate::policy::users::Guard;
use crate::produce::Producer;
use crate::request::LocalGroups;
use crate::request::topology::Topology;
use crate::routing::Router;
use crate::sessions::{Clients, Sessions};

/// Cheap to clone.
#[derive(Clone)]
pub struct Edge(Arc<Parts>);

struct Parts {
    router: Router,
    metadata: Metadata,
    clients: Clients,
    producer: Producer,
    consumer: Consumer,
    kafka: Kafka,
    mqtt: Mqtt,
}

impl Edge {
    /// An edge without access control.
    pub fn new(
        local: Arc<dyn LocalGroups>,
        topology: Arc<dyn Topology>,
        connect: Arc<dyn Connect>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self::guarded(local, topology, connect, clock, Arc::default())
    }

    pub fn guarded(
        local: Arc<dyn LocalGroups>,
        topology: Arc<dyn Topology>,
        connect: Arc<dyn Connect>,
        clock: Arc<dyn Clock>,
        guard: Arc<Guard>,
    ) -> Self {
        let router = Router::new(local, topology, connect, clock, guard);
        let metadata = Metadata::new(router.clone());
        let clients = Clients::new(router.clone());
        let producer = Producer::new(router.clone(), metadata.clone(), clients.clone());
        let consumer = Consumer::new(router.clone(), metadata.clone(), clients.clone());
        let kafka = Kafka::new(router.clone());
        let mqtt =
            Mqtt::new(router.clone(), metadata.clone(), clients.clone(), producer.clone(), consumer.clone());
        Self(Arc::new(Parts { router, metadata, clients, producer, consumer, kafka, mqtt }))
    }

    pub fn guard(&self) -> &Arc<Guard> {
        self.0.router.guard()
    }

    pub fn topology(&self) -> &Arc<dyn Topology> {
        self.0.router.topology()
    }

    pub fn sessions(&self) -> &Sessions {
        &self.0.clients.sessions
    }

    pub fn router(&self) -> &Router {
        &self.0.router
    }

    pub fn metadata(&self) -> &Metadata {
        &self.0.metadata
    }

    pub fn clients(&self) -> &Clients {
        &self.0.clients
    }

    pub fn producer(&self) -> &Producer {
        &self.0.producer
    }

    pub fn consumer(&self) -> &Consumer {
        &self.0.consumer
    }

    pub fn kafka(&self) -> &Kafka {
        &self.0.kafka
    }

    pub fn mqtt(&self) -> &Mqtt {
        &self.0.mqtt
    }
}
