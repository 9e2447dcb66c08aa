#!/bin/sh
# Creates the files that the projects refer to, in the working directory.
set -eu
umask 022
mkdir -p data conf.d site/.venv
chown 1000:1000 data
echo page >site/index.html
ln -s /bin/busybox site/.venv/python
echo token >token
printf '#!/bin/sh\necho ran\n' >script
chmod +x script
echo FROM_FILE=file >app.env
echo from.file=yes >app.labels
echo 'services: {included: {image: localhost/probe}}' >included.yml
cat >Recipe <<'END'
FROM localhost/probe AS first
ARG WORD
RUN echo "$WORD" $(grep -c builder.test /etc/hosts) >/built
FROM first
RUN rm /built
END
