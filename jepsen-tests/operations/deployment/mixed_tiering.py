#!/usr/bin/env python3
"""Runs `chaos mixed` with eviction to a real S3 server, in a network namespace that has only loopback.

Other options, such as `--seed 1 --seeds 50`, go to `chaos mixed`. Without any, one run has every fault of the bucket.
"""

from __future__ import annotations

import subprocess

import bucket
import sandbox
from bucket import Bucket
from sandbox import WORK, check

FEATURES = (
    "grpc,remoting,kafka,mqtt,http,batches,fifo,delays,kafka-transactions,retries,ballast,tiering,two-groups,"
    "purge,restore,kills,lost-disk,bucket-down,bucket-slow,bucket-throttling"
)


def test() -> None:
    keys = WORK / "credentials"
    keys.write_text(bucket.CREDENTIALS)
    settings = [f"endpoint={Bucket(options.server).endpoint}", f"region={bucket.REGION}", f"credentials=file:{keys}"]
    command = [options.binary, "chaos", "mixed", "--shrink", "0s", "--out", options.out]
    command += ["--bucket", f"s3://{bucket.NAME}/runs", *(word for each in settings for word in ["--bucket-set", each])]
    if "--features" not in others:
        # Brokers in namespaces of their own would not reach the bucket, and the size limit excludes tiering.
        seeds = ["--without", "slow-link,size-limit", "--having", "tiering"]
        command += seeds if others else ["--seed", "1", "--features", FEATURES]
    check(subprocess.run([*command, *others], check=False).returncode == 0, "a seed has not passed")


if __name__ == "__main__":
    parser = sandbox.arguments(__doc__)
    parser.add_argument("--server", choices=bucket.PROGRAMS, default="minio")
    parser.add_argument("--out", default=WORK / "out", help="a directory outside the sandbox keeps failed runs")
    options, others = parser.parse_known_args()
    sandbox.require("curl", bucket.PROGRAMS[options.server])
    sandbox.main(test, bridge=False)
