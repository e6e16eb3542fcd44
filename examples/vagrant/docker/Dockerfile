# A machine for Vagrant's Docker provider. It needs no privileges, and has neither systemd nor Docker.
ARG IMAGE=debian:12-slim
FROM $IMAGE
RUN apt-get update && apt-get install -y --no-install-recommends curl openssh-server sudo && rm -rf /var/lib/apt/lists/*
ARG KEY
COPY start.sh /usr/local/bin/
RUN useradd --create-home --shell /bin/bash vagrant \
    && echo 'vagrant ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers.d/vagrant \
    && su vagrant -c 'mkdir -m 700 ~/.ssh && echo "$KEY" > ~/.ssh/authorized_keys'
CMD ["sh", "/usr/local/bin/start.sh"]
