FROM shoal-web:1 AS database
RUN echo postgres:x:999:999::/:/bin/sh >>/etc/passwd && mkdir /data && chown 999 /data
USER 999
CMD bin=$(echo /pg/usr/lib/postgresql/*/bin); test -e /data/db || $bin/initdb -D /data/db --no-sync -A trust; \
    echo host all all all trust >>/data/db/pg_hba.conf; exec $bin/postgres -D /data/db -h '*' -k ''

FROM shoal-web:1 AS server
ARG GREETING
RUN echo "$GREETING" >/greeting
COPY . /app/
CMD ["/usr/bin/python3", "/app/app.py"]
