# The image of `muster relay`. `make relay-image` builds it from the static binary in bin/.
# Mount the output of `muster relay export` at /etc/muster-relay.json.
FROM scratch AS empty
WORKDIR /state

FROM scratch
COPY muster /muster
COPY --from=empty --chown=65532:65532 /state /state
USER 65532:65532
VOLUME /state
EXPOSE 8443
ENTRYPOINT ["/muster", "relay", "--state-dir", "/state", "--listen", ":8443"]
