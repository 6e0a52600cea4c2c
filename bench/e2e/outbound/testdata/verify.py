"""Verifies the message on standard input with dkimpy and pyspf.

Arguments: DNS port, client address, envelope sender, EHLO name.
Prints one line per DKIM signature and one for SPF.
"""
import sys

import dkim
import dns.resolver
import spf

port, client, sender, hello = sys.argv[1:]
resolver = dns.resolver.Resolver(configure=False)
resolver.nameservers, resolver.port = ["127.0.0.1"], int(port)
resolver.timeout = resolver.lifetime = 60
dns.resolver.default_resolver = resolver


def txt(name, timeout=None):
    return b"".join(resolver.resolve(name.decode(), "TXT")[0].strings)


message = sys.stdin.buffer.read()
count = sum(name.lower() == b"dkim-signature" for name, _ in dkim.DKIM(message).headers)
for i in range(count):
    d = dkim.DKIM(message)
    result = "pass" if d.verify(idx=i, dnsfunc=txt) else "fail"
    print("dkim", result, d.signature_fields[b"a"].decode(), d.domain.decode())
print("spf", spf.check2(i=client, s=sender, h=hello, timeout=60, querytime=60)[0])
