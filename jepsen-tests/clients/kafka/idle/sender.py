"""The sender of librdkafka; idle_producers.py describes it."""

import sys

import confluent_kafka as kafka  # type: ignore[import-not-found]

PATIENCE_S = 120


def main(bootstrap: str, topic: str, mode: str) -> None:
    is_transactional = mode == "transactional"
    settings = {"bootstrap.servers": bootstrap, "enable.idempotence": True, "batch.num.messages": 1}
    producer = kafka.Producer(settings | ({"transactional.id": topic} if is_transactional else {}))
    if is_transactional:
        producer.init_transactions(PATIENCE_S)
    errors: list[object] = []
    for line in sys.stdin:
        if is_transactional:
            producer.begin_transaction()
        for value in line.split():
            producer.produce(topic, value, partition=int(value) % 2, on_delivery=lambda error, _: errors.append(error))
        if producer.flush(PATIENCE_S) or any(errors):
            raise SystemExit(f"not all records were acknowledged: {errors}")
        if is_transactional:
            producer.commit_transaction(PATIENCE_S)
        print("acknowledged", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
