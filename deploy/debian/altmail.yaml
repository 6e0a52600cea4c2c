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
# DANE needs a validating resolver on loopback.
recommends:
  - unbound | knot-resolver | pdns-recursor | bind9
suggests:
  - age
  - altmail-sendmail
contents:
  - {src: "${TREE}/usr", dst: /usr, type: tree, expand: true}
scripts:
  postinstall: deploy/debian/postinst
  preremove: deploy/debian/prerm
  postremove: deploy/debian/postrm
