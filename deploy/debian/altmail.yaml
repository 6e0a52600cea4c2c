# For nfpm. deploy/release sets the variables and fills the tree.
name: altmail
arch: ${ARCH}
version: ${VERSION}
version_schema: none
release: 1
section: mail
priority: optional
maintainer: ${MAINTAINER}
description: |-
  mail server with replicated, encrypted mailboxes
  Three or more altmail nodes hold every mailbox together. Each node receives and
  sends mail by SMTP and serves it by IMAP, and mail survives the loss of a node.

  This package contains the node, its administration commands and the backup
  client. It starts nothing until it is configured.
depends:
  - ca-certificates
  - systemd | systemd-sysusers
# DANE needs a validating resolver on loopback. The spam filter is rspamd with Redis.
recommends:
  - unbound | knot-resolver | pdns-recursor | bind9
  - rspamd
  - redis-server
suggests:
  - age
  - altmail-sendmail
contents:
  - {src: "${TREE}/usr", dst: /usr, type: tree, expand: true}
deb:
  triggers:
    # Their packages restart only their own units.
    interest_noawait:
      - /usr/bin/rspamd
      - /usr/bin/redis-server
scripts:
  postinstall: deploy/debian/postinst
  preremove: deploy/debian/prerm
  postremove: deploy/debian/postrm
