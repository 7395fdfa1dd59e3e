"""Sends one message as the user of the environment, and exits with 0 if it was stored: send_one.py NAMESERVER TOPIC"""

import os
import sys

from remoting import message, producer
from rocketmq.client import SendStatus
from rocketmq.exceptions import RocketMQException

try:
    status = producer(sys.argv[1], "single").send_sync(message(sys.argv[2], "hello")).status
except RocketMQException as error:
    status = error
print(repr(status), file=sys.stderr, flush=True)
# The threads of the client do not always end.
os._exit(0 if status == SendStatus.OK else 1)
