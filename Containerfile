# Run a cluster in a container. The hosts use network namespaces if you pass the flags listed in
# docs/how-to/hosts.md, and run as plain processes otherwise.
FROM docker.io/library/debian:12-slim
COPY . /faultline
WORKDIR /faultline
ENV PATH=/faultline/.venv/bin:$PATH
# The last command caches the hosts' Python packages so that the container works offline.
RUN bash -ec '. scripts/setup.sh; install_programs venv cc Python.h; \
    install_packages bible-kjv bible-kjv-text iptables iproute2;\
    make_environment control; fab provision --check'
CMD ["bash", "-c", "scripts/quickstart; exec bash"]
