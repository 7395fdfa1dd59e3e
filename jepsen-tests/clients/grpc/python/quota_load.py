"""The Python client with its default timeout and retries, as a load for operations/quotas/measure.py.

quota_load.py ENDPOINTS; that program describes the input and the output.
"""

import json
import os
import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from cases import message
from rocketmq import ClientConfiguration, Credentials, Producer
from rocketmq.v5.exception import ClientException

BODY = b"x" * 256


def run(producer: Producer, topic: str, threads: int, warm_up_s: float, seconds: float, pause_s: float) -> None:
    start = time.monotonic() + warm_up_s
    end = start + seconds
    latencies_us: list[int] = []
    errors: list[str] = []

    def loop(_: int) -> None:
        while (began := time.monotonic()) < end:
            try:
                producer.send(message(topic, BODY, message_group="account" if topic == "fifo" else None))
                if start <= (ended := time.monotonic()) < end:
                    latencies_us.append(int((ended - began) * 1e6))
            except ClientException as error:
                errors.append(f"{type(error).__name__}: {error}")
            time.sleep(random.uniform(0, 2 * pause_s))

    with ThreadPoolExecutor(threads) as pool:
        list(pool.map(loop, range(threads)))
    print(json.dumps({"latencies_us": latencies_us, "errors": len(errors), "error": "".join(errors[-1:])}), flush=True)


if __name__ == "__main__":
    credentials = Credentials(os.environ["LEDGERMQ_ACCESS_KEY"], os.environ["LEDGERMQ_SECRET_KEY"])
    started = Producer(ClientConfiguration(sys.argv[1], credentials), ("normal", "fifo"))
    started.startup()
    for phase in sys.stdin:
        name, count, *times = phase.split()
        run(started, name, int(count), *map(float, times))
    # Its clients have threads that would go on.
    os._exit(0)
