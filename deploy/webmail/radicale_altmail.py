"""This Radicale plugin checks passwords by IMAP, and sends the visitor's address with them.

Radicale 3.1 has no IMAP login, and that of 3.5 does not name the visitor. See docs/webmail.md.
"""

import imaplib
import ipaddress
import ssl
import threading

from radicale.auth import BaseAuth

TIMEOUT = 25  # seconds; nginx waits for 60, which leaves time to try a second node

# These refusals say nothing about the password (RFC 5530).
TEMPORARY = ("[UNAVAILABLE]", "[LIMIT]", "[SERVERBUG]")


class Auth(BaseAuth):
    def __init__(self, configuration):
        super().__init__(configuration)
        self._host = configuration.get("auth", "altmail_host")
        self._tls = ssl.create_default_context()
        self._request = threading.local()

    def get_external_login(self, environ):
        """Keeps the address that nginx has seen. Radicale calls this before each login."""
        self._request.visitor = environ.get("HTTP_X_REAL_IP", environ["REMOTE_ADDR"])
        return ()

    def _login(self, login, password):
        """Returns the user's name, or "" if the login is refused.

        A temporary failure raises an exception. Radicale then answers 500, and not 401, after
        which a client would ask for another password.
        """
        # The name owns the calendars, and a short name can pass to a user of another domain.
        if "@" not in login:
            return ""
        user = login.lower()
        visitor = ipaddress.ip_address(self._request.visitor.partition("%")[0])
        with imaplib.IMAP4_SSL(self._host, ssl_context=self._tls, timeout=TIMEOUT) as imap:
            imap.xatom("ID", f'("x-originating-ip" "{visitor}")')
            try:
                imap.authenticate("PLAIN", lambda _: f"\0{user}\0{password}".encode())
            except imap.error as error:
                if isinstance(error, imap.abort) or str(error).startswith(TEMPORARY):
                    raise
                return ""
        return user

    # Radicale 3.1 calls login, and 3.5 calls _login.
    if not hasattr(BaseAuth, "_login"):
        login = _login
