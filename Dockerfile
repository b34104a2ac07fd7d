# The program and nothing else. `./release` makes the folder that is copied here, and has to run first.
FROM scratch
COPY target/release-files/image/ /
COPY --chown=65532:65532 target/release-files/image/var/lib/ /var/lib/
# The default store is below HOME. Mount a volume there, or its fences end with the container.
ENV HOME=/var/lib/fencepost
USER 65532:65532
ENTRYPOINT ["/usr/bin/fencepost"]
