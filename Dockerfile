# Builds one image: docker build --target controller|speaker|proxy -t REGISTRY/ferrolb-NAME:TAG .
# It cross-compiles, so --platform linux/amd64,linux/arm64 needs no emulation.
FROM --platform=$BUILDPLATFORM mambaorg/micromamba:2 AS micromamba

FROM --platform=$BUILDPLATFORM rust:1.95.0-bookworm AS build
ARG TARGETARCH
# xtask installs zig with it.
COPY --from=micromamba /bin/micromamba /usr/local/bin/
WORKDIR /src
COPY . .
ENV CARGO_TARGET_DIR=/target
RUN cargo xtask image --arch "$TARGETARCH" && mv /target/*-linux-musl/release /out

FROM scratch AS controller
COPY --from=build /out/ferrolb-controller /
USER 65534:65534
ENTRYPOINT ["/ferrolb-controller"]

FROM scratch AS speaker
COPY --from=build /out/ferrolb-speaker /
ENTRYPOINT ["/ferrolb-speaker"]

FROM scratch AS proxy
COPY --from=build /out/ferrolb-proxy /
ENTRYPOINT ["/ferrolb-proxy"]
