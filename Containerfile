# A machine for a cluster. Its hosts are namespaces with the flags in docs/hosts.md, else plain processes.
FROM docker.io/library/debian:12-slim
COPY . /faultline
WORKDIR /faultline
ENV PATH=/faultline/.venv/bin:$PATH
# The last command keeps the packages that hosts get, so that the container needs no network.
RUN bash -ec '. scripts/setup.sh; install_programs venv cc Python.h; \
    install_packages bible-kjv bible-kjv-text iptables iproute2;\
    make_environment control; fab provision --check'
CMD ["bash", "-c", "scripts/quickstart; exec bash"]
