# A node with your workflows. From the root of the repository:
#   docker build -f docs/deploy/Dockerfile -t orders:1 .
# This image has never been built. Try it before you rely on it.
FROM python:3.13-slim AS build
RUN python -m venv /srv/flowactor
COPY pyproject.toml README.md LICENSE /src/
COPY flowactor /src/flowactor
# Add the dependencies of your steps here.
RUN /srv/flowactor/bin/pip install --no-cache-dir /src

FROM python:3.13-slim
RUN useradd --uid 10001 --no-create-home flowactor && install -d -o 10001 -m 700 /data
COPY --from=build /srv/flowactor /srv/flowactor
WORKDIR /app
# Replace orders.py with your code. Only Kubernetes needs pod.py.
COPY docs/examples/orders.py docs/deploy/pod.py /app/
ENV PATH=/srv/flowactor/bin:$PATH PYTHONHASHSEED=0 FLOWACTOR_TLS=/certs
USER 10001
VOLUME /data
# With --cores N, also publish the N - 1 ports after 7400.
EXPOSE 7400 7481
HEALTHCHECK --start-period=60s --timeout=15s CMD ["flowactor", "health", "--connect", "127.0.0.1:7400"]
# Arguments of "docker run" follow: --advertise, and --peers, --join or --bootstrap.
ENTRYPOINT ["flowactor", "node", "--app", "orders:app", "--data", "/data/node", "--json", \
            "--listen", "0.0.0.0:7400", "--metrics", "0.0.0.0:7481"]
