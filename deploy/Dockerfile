# Build from the root of the repository: docker build --file deploy/Dockerfile --tag clusterkit:0.1.0 .

FROM rust:1.100-bookworm AS build
WORKDIR /source
COPY . .
RUN deploy/image-files.sh "$(deploy/build-static.sh)" /image

FROM scratch
COPY --from=build /image/usr /usr
COPY --from=build --chown=65532:65532 /image/data /data
COPY --from=build --chown=65532:65532 /image/tmp /tmp
USER 65532:65532
ENV PATH=/usr/bin CK_DATA_DIR=/data/node CK_HTTP_ADDR=:8080 CK_LISTEN=:7000
VOLUME /data
EXPOSE 7000 8080
HEALTHCHECK --interval=5s --timeout=5s --start-period=2m CMD ["clusterkit", "ready"]
ENTRYPOINT ["clusterkit"]
CMD ["serve"]
