# Packages for Debian and Red Hat systems; `cargo xtask dist` builds them with nfpm and sets the variables.
name: warren
arch: ${ARCHITECTURE}
version: ${VERSION}
section: admin
priority: optional
maintainer: The Warren developers
license: Apache-2.0
description: |-
  Container orchestrator for small and edge clusters
  The manager, the node agent and the command line. The agent measures containers
  and DNS queries with eBPF.

# Not needed by an agent that only observes another engine's containers. apt and dnf install them by default.
recommends: [nftables, containerd, restic]
overrides:
  deb:
    # An init program for containers, and what systemd-creds needs to use the machine's TPM.
    recommends:
      - nftables
      - containerd (>= 1.6) | containerd.io
      - restic (>= 0.14)
      - tini
      - libtss2-esys-3.0.2-0 | libtss2-esys-3.0.2-0t64
      - libtss2-mu0 | libtss2-mu-4.0.1-0t64
      - libtss2-rc0 | libtss2-rc0t64
    # For NFS volumes, and for `warren compose follow`.
    suggests: [nfs-common, git]

deb:
  compression: zstd

contents:
  - {src: bin/warren, dst: /usr/bin/warren, file_info: {mode: 0755}}
  - {src: bin/warren-agent, dst: /usr/bin/warren-agent, file_info: {mode: 0755}}
  - {src: bin/warren-ingress, dst: /usr/bin/warren-ingress, file_info: {mode: 0755}}
  - {src: bin/warren-manager, dst: /usr/bin/warren-manager, file_info: {mode: 0755}}
  - {src: systemd/warren-agent.service, dst: /usr/lib/systemd/system/warren-agent.service}
  - {src: systemd/warren-follow@.service, dst: /usr/lib/systemd/system/warren-follow@.service}
  - {src: systemd/warren-manager.service, dst: /usr/lib/systemd/system/warren-manager.service}
  - {src: systemd/warren-observe.service, dst: /usr/lib/systemd/system/warren-observe.service}
  - {src: systemd/warren-shutdown.service, dst: /usr/lib/systemd/system/warren-shutdown.service}
  - {src: man/*.1, dst: /usr/share/man/man1/}
  - {src: completions/warren.bash, dst: /usr/share/bash-completion/completions/warren}
  - {src: completions/warren.fish, dst: /usr/share/fish/vendor_completions.d/warren.fish}
  - {src: completions/warren.zsh, dst: /usr/share/zsh/vendor-completions/_warren}
  - {src: LICENSE, dst: /usr/share/doc/warren/copyright}
  # rpm removes only directories that the package has.
  - {dst: /usr/share/doc/warren, type: dir}
  # agent.toml, manager.toml and warren.toml, which are optional.
  - {dst: /etc/warren, type: dir}
  # The settings of warren-follow@.service, which may have passwords.
  - {dst: /etc/warren/follow, type: dir, file_info: {mode: 0700}}

scripts:
  postinstall: scripts/postinstall.sh
  preremove: scripts/preremove.sh
  postremove: scripts/postremove.sh
