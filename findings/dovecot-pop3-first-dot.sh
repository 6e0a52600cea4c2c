#!/usr/bin/env bash
# Dovecot 2.3.19 does not stuff a dot (RFC 1939 section 3) that is the first byte of a message.
#
# A field name may begin with a dot (RFC 5322 section 3.6.8). If such a field comes first, a
# POP3 client removes the dot and gets other bytes than by IMAP. Later lines are stuffed.
#
# Output seen for a message with the fields ".First: a" and ".Second: b":
#   RETR 1: .First: a|..Second: b|
#   TOP 1 0: .First: a|..Second: b|
#
# It needs root on Debian 12 with the libraries of dovecot-core, and fails if the behaviour
# changes.
set -euo pipefail
version=1:2.3.19.1+dfsg1-2.1+deb12u7
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
apt-get download -qq dovecot-core="$version" dovecot-pop3d="$version" 2>/dev/null
for package in *.deb; do dpkg -x "$package" dovecot; done

mkdir -p mail/{cur,new,tmp}
printf '.First: a\r\n.Second: b\r\nFrom: anna@example.org\r\n\r\ntext\r\n' >mail/new/1
chown -R nobody "$dir"

# Without a master process, the program serves $USER on standard input and output.
for command in 'RETR 1' 'TOP 1 0'; do
	printf '%s\r\nQUIT\r\n' "$command" |
		USER=anna HOME=$dir LD_LIBRARY_PATH=$dir/dovecot/usr/lib/dovecot setpriv --reuid nobody --regid nogroup --clear-groups \
			dovecot/usr/lib/dovecot/pop3 -O -o "mail_location=maildir:$dir/mail" -o "base_dir=$dir" -o stats_writer_socket_path= 2>log | cat >session
	echo "$command: $(grep '^\..*:' session | tr -d '\r' | tr '\n' '|')"
done | tee got
diff - got <<'WANT'
RETR 1: .First: a|..Second: b|
TOP 1 0: .First: a|..Second: b|
WANT
