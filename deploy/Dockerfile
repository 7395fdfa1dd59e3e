# Builds the static binary from source. The image contains only the binary.
#
#   docker build -f deploy/Dockerfile -t ledgermq:local .
#   docker build -f deploy/Dockerfile -t ledgermq:local --build-arg BUILD_IMAGE=registry.example/rust:1-bookworm .
#
# BUILD_IMAGE is any image with a Rust toolchain (1.88 or newer), a C compiler and glibc's libc.a.
# LEDGERMQ_COMMIT is what `--version` prints, since the context has no .git: "$(git rev-parse --short=12 HEAD)".
# BASE_IMAGE is the base of the final image. The binary has no runtime dependencies.
# Where no registry can be reached: deploy/pack.sh.
ARG BUILD_IMAGE=rust:1-bookworm
ARG BASE_IMAGE=scratch

FROM ${BUILD_IMAGE} AS build
WORKDIR /source
COPY . .
ARG LEDGERMQ_COMMIT=
# Naming the target keeps build scripts and procedural macros dynamic. tokio_unstable is what
# .cargo/config.toml asks for; RUSTFLAGS replaces that file's flags.
RUN RUSTFLAGS="--cfg tokio_unstable -C target-feature=+crt-static" \
    cargo build --release --locked --package ledgermq --target "$(rustc -vV | sed -n 's/^host: //p')" \
 && mkdir -p /image/var/lib/ledgermq \
 && cp target/*/release/ledgermq /image/ledgermq

FROM ${BASE_IMAGE}
COPY --from=build /image/ledgermq /ledgermq
# A named volume inherits this owner when it is first mounted here.
COPY --from=build --chown=65532:65532 /image/var/lib/ledgermq /var/lib/ledgermq
COPY --from=build --chown=65532:65532 /image/var/lib/ledgermq /var/lib/ledgermq-archive
USER 65532:65532
ENTRYPOINT ["/ledgermq"]
