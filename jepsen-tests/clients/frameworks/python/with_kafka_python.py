"""Runs the scenario of the README with kafka-python."""

from contextlib import closing

import kafka  # type: ignore[import-not-found]
import scenario
from scenario import TOPIC


def main() -> None:
    partitions = [kafka.TopicPartition(TOPIC, number) for number in range(2)]
    admin = kafka.KafkaAdminClient(bootstrap_servers=scenario.BOOTSTRAP)
    admin.create_topics({TOPIC: {"num_partitions": 2, "replication_factor": 3}})
    for member in range(2):
        with closing(kafka.KafkaProducer(**scenario.PRODUCER)) as producer:
            for sent in [producer.send(**record) for record in scenario.records_for(member)]:
                sent.get()
        with closing(kafka.KafkaConsumer(TOPIC, **scenario.CONSUMER)) as consumer:
            for _ in range(scenario.PER_MEMBER):
                scenario.report(member, next(consumer))
            consumer.commit()
    with closing(kafka.KafkaConsumer(**scenario.CONSUMER)) as consumer:
        print("committed", *map(consumer.committed, partitions))
        print("offset at time 11:", consumer.offsets_for_times({partitions[0]: scenario.TIME + 11})[partitions[0]].offset)
    admin.delete_topics([TOPIC])
    while TOPIC in admin.list_topics():
        pass
    print("deleted")
    admin.close()


if __name__ == "__main__":
    main()
