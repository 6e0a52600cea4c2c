# A package of its own, so that altmail can also be installed beside Postfix.
name: altmail-sendmail
arch: all
version: ${VERSION}
version_schema: none
release: 1
section: mail
priority: optional
maintainer: ${MAINTAINER}
description: |-
  altmail as the system's sendmail command
  This package lets cron and other local programs send mail through the altmail
  node on this host. It takes the place of any other mail transport agent.
depends:
  - altmail
provides: [mail-transport-agent]
conflicts: [mail-transport-agent]
replaces: [mail-transport-agent]
contents:
  - {src: "${TREE}/usr", dst: /usr, type: tree, expand: true}
