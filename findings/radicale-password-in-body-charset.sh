#!/usr/bin/env bash
# Radicale 3.1.8 decodes the credentials of HTTP Basic with the charset of the request's body. So the
# same Authorization field, with a password that is not ASCII, is right or wrong depending on
# Content-Type. That parameter describes only the body (RFC 9110 section 8.3), and RFC 7617 does not
# tie the credentials to it. A plugin that asks an IMAP server gets the garbled password too.
#
# Output seen (the password is blåbär in UTF-8 each time):
#   application/xml: 207 Multi-Status
#   application/xml; charset=utf-8: 207 Multi-Status
#   application/xml; charset=iso-8859-1: 401 Unauthorized
#
# It needs Debian 12 with the libraries of Radicale, and fails if the behaviour changes.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
apt-get download -qq python3-radicale=3.1.8-2 2>/dev/null
dpkg -x python3-radicale_*.deb package
echo 'anna:blåbär' >users

PYTHONPATH=package/usr/lib/python3/dist-packages /usr/bin/python3 - <<'PYTHON' | tee got
import base64
import io
import logging

import radicale

logging.disable(logging.WARNING)
settings = radicale.config.load()
settings.update({
    "auth": {"type": "htpasswd", "htpasswd_filename": "users", "htpasswd_encryption": "plain", "delay": "0"},
    "rights": {"type": "owner_only"},
    "storage": {"filesystem_folder": "collections"},
})
application = radicale.Application(settings)
body = b'<propfind xmlns="DAV:"><allprop/></propfind>'
for parameter in "", "; charset=utf-8", "; charset=iso-8859-1":
    kind = "application/xml" + parameter
    request = {
        "REQUEST_METHOD": "PROPFIND",
        "PATH_INFO": "/anna/",
        "HTTP_AUTHORIZATION": "Basic " + base64.b64encode("anna:blåbär".encode()).decode(),
        "CONTENT_TYPE": kind,
        "CONTENT_LENGTH": str(len(body)),
        "wsgi.input": io.BytesIO(body),
        "wsgi.errors": io.StringIO(),
    }
    application(request, lambda status, _: print(f"{kind}: {status}"))
PYTHON
diff - got <<'WANT'
application/xml: 207 Multi-Status
application/xml; charset=utf-8: 207 Multi-Status
application/xml; charset=iso-8859-1: 401 Unauthorized
WANT
