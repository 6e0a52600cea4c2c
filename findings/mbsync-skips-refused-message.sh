#!/usr/bin/env bash
# mbsync 1.4.4 never asks again for a message whose FETCH was answered with NO, and exits
# with 0, even if the response code UNAVAILABLE (RFC 5530) says that the failure is temporary.
#
# It records the UID as pulled, so later runs against a healthy server fetch nothing. If the
# server ends the session with BYE instead, the run fails and the next one gets the message.
#
# Output seen:
#   NO: exit 0, then exit 0 with 0 of 1 messages
#   BYE: exit 1, then exit 0 with 1 of 1 messages
#
# It needs Debian 12 with the libraries of isync and Python 3, and fails if the behaviour
# changes.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
apt-get download -qq isync=1.4.4-5 2>/dev/null
dpkg -x isync_*.deb isync

# A server with one message, on standard input and output.
cat >server.py <<'PY'
import os, sys

text = "Subject: one\r\n\r\ntext\r\n"

def send(line):
    sys.stdout.buffer.write(line.encode() + b"\r\n")
    sys.stdout.flush()

send("* PREAUTH [CAPABILITY IMAP4rev1 UIDPLUS] ready")
for line in sys.stdin:
    tag, command = line.strip().split(" ", 1)
    answer = "OK done"
    if command.startswith("SELECT"):
        send("* 1 EXISTS\r\n* OK [UIDVALIDITY 7] ok\r\n* OK [UIDNEXT 2] ok")
    elif command.startswith("LIST"):
        send('* LIST () "/" INBOX')
    elif "BODY.PEEK[]" in command:
        if os.environ["FAILURE"] == "BYE":
            send("* BYE [UNAVAILABLE] try again later")
            break
        elif os.environ["FAILURE"] == "NO":
            answer = "NO [UNAVAILABLE] try again later"
        else:
            send("* 1 FETCH (UID 1 FLAGS () BODY[] {%d}\r\n%s)" % (len(text), text))
    elif command.startswith("UID FETCH 1:"):
        send("* 1 FETCH (UID 1 FLAGS ())")
    elif command == "LOGOUT":
        send("* BYE done\r\n" + tag + " OK done")
        break
    send(tag + " " + answer)
PY

for failure in NO BYE; do
	mkdir "$failure"
	cat >config <<RC
IMAPStore far
Tunnel "python3 $dir/server.py"

MaildirStore near
Inbox $dir/$failure/INBOX

Channel mail
Far :far:
Near :near:
Create Near
SyncState *
RC
	first=0 second=0
	FAILURE=$failure isync/usr/bin/mbsync -c config mail >log 2>&1 || first=$?
	FAILURE=none isync/usr/bin/mbsync -c config mail >log 2>&1 || second=$?
	count=$(find "$failure"/INBOX/{new,cur} -type f | wc -l)
	echo "$failure: exit $first, then exit $second with $count of 1 messages"
done | tee got
diff - got <<'WANT'
NO: exit 0, then exit 0 with 0 of 1 messages
BYE: exit 1, then exit 0 with 1 of 1 messages
WANT
