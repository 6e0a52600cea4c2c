//go:build e2e

package sign

import (
	"bytes"
	"encoding/json"
	"os/exec"
	"testing"

	"altmail.se/altmail/cluster/testkit"
)

// verifier prints, for each message, whether its first and its second signature are valid.
const verifier = `
import base64, dkim, json, sys
job = json.load(sys.stdin)
def txt(name, timeout=5):
    return job["records"][name.decode().rstrip(".")].encode()
def valid(raw, i):
    try:
        return bool(dkim.DKIM(raw).verify(i, dnsfunc=txt))
    except dkim.DKIMException as e:
        print(e, file=sys.stderr)
        return False
json.dump({name: [valid(base64.b64decode(m), i) for i in (0, 1)] for name, m in job["messages"].items()}, sys.stdout)
`

// TestDkimpyVerifies needs Debian's python3-dkim and python3-nacl.
func TestDkimpyVerifies(t *testing.T) {
	k, _, p := newKeys(t)
	records, messages, want := map[string]string{}, map[string][]byte{}, map[string]bool{}
	for _, r := range p.Records(domain) {
		records[r.Name] = r.Value
	}
	for name, in := range awkward {
		messages[name], want[name] = signedMessage(t, k, in), true
	}
	messages["forged body"] = append(bytes.Clone(messages["plain"]), "more\r\n"...)
	messages["forged field"] = append([]byte("Reply-To: thief@example.org\r\n"), messages["plain"]...)
	job, err := json.Marshal(map[string]any{"records": records, "messages": messages})
	testkit.NoError(t, err)
	var stderr bytes.Buffer
	cmd := exec.CommandContext(t.Context(), "/usr/bin/python3", "-c", verifier)
	cmd.Stdin, cmd.Stderr = bytes.NewReader(job), &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%v: %s", err, &stderr)
	}
	var got map[string][2]bool
	if err := json.Unmarshal(out, &got); err != nil || len(got) != len(messages) {
		t.Fatalf("%v: %s", err, out)
	}
	for name, valid := range got {
		if valid != [2]bool{want[name], want[name]} {
			t.Errorf("%s: RSA and Ed25519 are valid: %v\n%s", name, valid, &stderr)
		}
	}
}
