"""Runs the scenario of the README with aiokafka."""

import asyncio

import aiokafka  # type: ignore[import-not-found]
import aiokafka.admin  # type: ignore[import-not-found]
import scenario
from scenario import TOPIC


async def main() -> None:
    partitions = [aiokafka.TopicPartition(TOPIC, number) for number in range(2)]
    admin = aiokafka.admin.AIOKafkaAdminClient(bootstrap_servers=scenario.BOOTSTRAP)
    await admin.start()
    await admin.create_topics([aiokafka.admin.NewTopic(TOPIC, 2, 3)])
    for member in range(2):
        async with aiokafka.AIOKafkaProducer(**scenario.PRODUCER) as producer:
            await asyncio.gather(*[await producer.send(**record) for record in scenario.records_for(member)])
        async with aiokafka.AIOKafkaConsumer(TOPIC, **scenario.CONSUMER) as consumer:
            for _ in range(scenario.PER_MEMBER):
                scenario.report(member, await consumer.getone())
            await consumer.commit()
    async with aiokafka.AIOKafkaConsumer(**scenario.CONSUMER) as consumer:
        print("committed", *[await consumer.committed(partition) for partition in partitions])
        found = await consumer.offsets_for_times({partitions[0]: scenario.TIME + 11})
        print("offset at time 11:", found[partitions[0]].offset)
    await admin.delete_topics([TOPIC])
    while TOPIC in await admin.list_topics():
        pass
    print("deleted")
    await admin.close()


if __name__ == "__main__":
    asyncio.run(main())
