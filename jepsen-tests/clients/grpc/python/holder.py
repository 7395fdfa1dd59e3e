"""A push consumer that says `holding` when it has a message, and keeps it until somebody ends the program.

holder.py ENDPOINTS TOPIC; the consumer group has the name of the topic.
"""

import signal
import sys
import threading

from cases import access
from rocketmq import (
    ConsumeResult,
    FilterExpression,
    Message,
    MessageListener,
    PushConsumer,
)


class Holder(MessageListener):
    def consume(self, message: Message) -> ConsumeResult:
        print("holding", flush=True)
        threading.Event().wait()
        return ConsumeResult.SUCCESS


if __name__ == "__main__":
    endpoints, topic = sys.argv[1:]
    PushConsumer(access(endpoints), topic, Holder(), {topic: FilterExpression()}).startup()
    signal.pause()
