"""Signs or verifies with dkimpy.

dkimpy.py sign KEYFILE DOMAIN SELECTOR ALGORITHM HEADER/BODY < message   prints the signed message
dkimpy.py verify KEYS.json FILE...   prints a line per file: pass or fail for each signature
"""
import json
import sys

import dkim

if sys.argv[1] == "sign":
    key, domain, selector, algorithm, canon = (a.encode() for a in sys.argv[2:])
    message = sys.stdin.buffer.read()
    field = dkim.sign(message, selector, domain, open(key, "rb").read(),
                      canonicalize=tuple(canon.split(b"/")), signature_algorithm=algorithm)
    sys.stdout.buffer.write(field + message)
else:
    keys = json.load(open(sys.argv[2]))

    def verify(message, index):
        try:
            return message.verify(index, lambda name, timeout=0: keys[name.decode().rstrip(".")].encode())
        except dkim.ValidationError:
            return False

    for path in sys.argv[3:]:
        message = dkim.DKIM(open(path, "rb").read())
        count = sum(name.lower() == b"dkim-signature" for name, _ in message.headers)
        print(*("pass" if verify(message, i) else "fail" for i in range(count)))
