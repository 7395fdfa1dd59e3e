# Adds a continuous archive to the three brokers (docs/operate/archive.md):
#
#   docker volume create ledgermq-archive
#   docker compose -f docker-compose.yml -f docker-compose.archive.yml up
#
# The volume is external, so it outlasts `docker compose down --volumes`. It does not outlast the host: for a bucket,
# set LEDGERMQ_ARCHIVE_URL=s3://BUCKET/PREFIX, LEDGERMQ_S3_ENDPOINT, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.

x-archive: &archive
  environment:
    LEDGERMQ_BROKER__ARCHIVE__URL: ${LEDGERMQ_ARCHIVE_URL:-/var/lib/ledgermq-archive/1}
    LEDGERMQ_BROKER__ARCHIVE__ENDPOINT: ${LEDGERMQ_S3_ENDPOINT:-}
    LEDGERMQ_BROKER__ARCHIVE__REGION: ${LEDGERMQ_S3_REGION:-us-east-1}
    LEDGERMQ_BROKER__ARCHIVE__CREDENTIALS: env
    SSL_CERT_FILE: /etc/ledgermq/archive-ca.pem
    AWS_ACCESS_KEY_ID: ${AWS_ACCESS_KEY_ID:-}
    AWS_SECRET_ACCESS_KEY: ${AWS_SECRET_ACCESS_KEY:-}
  volumes:
    - archive:/var/lib/ledgermq-archive
    # The image has no certificate authorities. For HTTPS, name a bundle such as /etc/ssl/certs/ca-certificates.crt.
    - ${LEDGERMQ_ARCHIVE_CA:-/dev/null}:/etc/ledgermq/archive-ca.pem:ro

services:
  broker-1: *archive
  broker-2: *archive
  broker-3: *archive

volumes:
  archive:
    external: true
    name: ${LEDGERMQ_ARCHIVE_VOLUME:-ledgermq-archive}
