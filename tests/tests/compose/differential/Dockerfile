FROM scratch
COPY busybox /bin/busybox
COPY probe.sh /probe
RUN ["/bin/busybox", "sh", "-ec", "/bin/busybox --install -s /bin; chmod 755 /probe; mkdir -pm 1777 /tmp; \
    printf 'root:x:0:0::/root:/bin/sh\\napp:x:1000:1000::/home/app:/bin/sh\\n' >/etc/passwd; \
    printf 'root:x:0:\\nwheel:x:10:root\\naudio:x:29:\\nusers:x:100:app\\napp:x:1000:\\n' >/etc/group; \
    for name in a b c d e; do mkdir -p /srv/$name; echo image >/srv/$name/seed; done; \
    chown -R 472:472 /srv/*; chmod 775 /srv/*; mkdir /www; echo peer >/www/name"]
ENV FROM_IMAGE=image
ENTRYPOINT ["/probe"]
CMD ["default"]
