"""Fetches every message with poplib, after STLS, into a file of its own."""
import json
import poplib
import ssl
import sys

with open(sys.argv[1]) as f:
    told = json.load(f)
pop = poplib.POP3(told["host"], int(told["port"]), timeout=60)
pop.stls(ssl.create_default_context(cafile=told["ca"]))
pop.user(told["user"])
pop.pass_(told["password"])
for n in range(1, pop.stat()[0] + 1):
    with open(f"{told['out']}/{n}", "wb") as f:
        f.writelines(line + b"\r\n" for line in pop.retr(n)[1])
pop.quit()
