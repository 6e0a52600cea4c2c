package repotest

import (
	"slices"
	"strings"
	"testing"
)

// rule forbids imports. Dependencies point in one direction: cmd, frontend, mailstore,
// cluster, crypto.
type rule struct {
	name   string
	from   []string          // packages below the module; "x/..." is x and all under it
	unless []string          // packages that from covers, but the rule does not
	never  []string          // forbidden imports; those in this module begin with "./"
	why    string            // what would break
	but    []string          // imports allowed despite never
	except map[string]string // "from -> to": the reason for the exception
	tests  bool              // also holds for _test.go files
}

// simulates is the reason for the exceptions of mailstore/sim, which has only tests.
const simulates = "tests that put a node's parts together, as cmd/altmail does"

// testkitPackage imports no package of this module, so no rule keeps it from a test or a test helper.
const testkitPackage = "cluster/testkit"

// testHelpers are the packages that only tests and other test helpers import.
var testHelpers = []string{
	testkitPackage,
	"cluster/group/grouptest",
	"frontend/domain/acme/acmetest",
	"frontend/mailauth/sign/signtest",
	"frontend/provider/provision/provisiontest",
	"mailstore/offload/offloadtest",
	"mailstore/state/statetest",
	"mailstore/storetest",
}

// maintains is the reason for the exceptions of mailstore/upkeep, which no store imports.
const maintains = "it erases and verifies all that is on the disk, also the logs of the groups"

var rules = []rule{
	{
		name:  "testkit imports no package of this module",
		from:  []string{testkitPackage},
		never: []string{"./..."},
		why:   "the tests of every package import it",
		tests: true,
	},
	{
		name:  "crypto imports no package of this module",
		from:  []string{"crypto/..."},
		never: []string{"./..."},
		why:   "the encryption code must be auditable in isolation",
		tests: true,
	},
	{
		name:  "package cluster imports no package of this module",
		from:  []string{"cluster"},
		never: []string{"./..."},
		why:   "the other packages share its types",
		tests: true,
	},
	{
		name:  "the host's packages know nothing of replication",
		from:  []string{"cluster/host/..."},
		never: []string{"./cluster/..."},
		but:   []string{"./cluster", "./cluster/host/..."},
		why:   "whoever studies replication can skip them, and the protocols use them too",
		tests: true,
	},
	{
		name:  "cluster does not import mail packages",
		from:  []string{"cluster/..."},
		never: []string{"./mailstore/...", "./frontend/..."},
		why:   "consensus must not depend on the meaning of the replicated bytes",
		tests: true,
	},
	{
		name:  "replication does not import node or member",
		from:  []string{"cluster/group/...", "cluster/logstore/...", "cluster/snapshot/...", "cluster/transport/..."},
		never: []string{"./cluster/node/...", "./cluster/member/..."},
		why:   "membership builds on groups; a cycle would couple the two",
		tests: true,
	},
	{
		name:  "mailstore does not import protocols",
		from:  []string{"mailstore/..."},
		never: []string{"./frontend/..."},
		why:   "protocols must be replaceable without changing the store",
		tests: true,
	},
	{
		name:  "mailstore uses only the interfaces of cluster",
		from:  []string{"mailstore/..."},
		never: []string{"./cluster/group/...", "./cluster/logstore/...", "./cluster/snapshot/...", "./cluster/transport/...", "./cluster/node/...", "./cluster/member/..."},
		why:   "consensus can be exchanged without touching the store",
		except: map[string]string{
			"mailstore/members -> cluster/member": "it keeps the member rows in the directory group, behind member's interface",

			"mailstore/upkeep -> cluster/group":  maintains,
			"mailstore/upkeep -> cluster/member": maintains,
			"mailstore/upkeep -> cluster/node":   maintains,

			"mailstore/sim -> cluster/group":           simulates,
			"mailstore/sim -> cluster/group/grouptest": simulates,
			"mailstore/sim -> cluster/logstore":        simulates,
			"mailstore/sim -> cluster/transport":       simulates,
		},
		tests: true,
	},
	{
		name:  "package mailstore imports neither its subpackages nor crypto",
		from:  []string{"mailstore"},
		never: []string{"./mailstore/...", "./crypto/..."},
		why:   "all higher packages share its types",
		tests: true,
	},
	{
		name:  "package address imports no storage",
		from:  []string{"mailstore/address"},
		never: []string{"./..."},
		but:   []string{"./mailstore"},
		why:   "every layer must be able to apply the same rules to an address",
	},
	{
		name:  "mail authentication and DNS records do not import the read API",
		from:  []string{"frontend/mailauth/...", "frontend/domain/zone"},
		never: []string{"./mailstore/..."},
		but:   []string{"./mailstore", "./mailstore/address"},
		why:   "they work on names and messages, and a change of the store must not rebuild them",
	},
	{
		name:  "stores do not import the write and read APIs",
		from:  []string{"mailstore/command/...", "mailstore/rowseal/...", "mailstore/state/...", "mailstore/states", "mailstore/body/...", "mailstore/search/..."},
		never: []string{"./mailstore/commit/...", "./mailstore/lookup/...", "./mailstore/change/...", "./mailstore/members/..."},
		why:   "the APIs build on the stores",
		tests: true,
	},
	{
		name:  "the read API and the change feed do not write",
		from:  []string{"mailstore/lookup/...", "mailstore/change/..."},
		never: []string{"./mailstore/commit/..."},
		why:   "the write API uses the read API, never the reverse",
	},
	{
		name:  "frontend accesses mail through the write and read APIs",
		from:  []string{"frontend/..."},
		never: []string{"./mailstore/state/...", "./mailstore/states", "./mailstore/body/...", "./mailstore/command/...", "./mailstore/search/..."},
		why:   "only commit, lookup and change provide the guarantees that clients rely on",
		tests: true,
	},
	{
		name:  "frontend uses only the shared types of cluster",
		from:  []string{"frontend/..."},
		never: []string{"./cluster/group/...", "./cluster/logstore/...", "./cluster/snapshot/...", "./cluster/transport/...", "./cluster/node/...", "./cluster/member/..."},
		why:   "protocols must not see how mail is replicated",
		except: map[string]string{
			"frontend/admin -> cluster/member": "operators manage members; admin is the frontend of that package",
		},
		tests: true,
	},
	{
		name:   "within frontend, only admin and web import the provider's business",
		from:   []string{"frontend/..."},
		unless: []string{"frontend/admin/...", "frontend/web/...", "frontend/provider/..."},
		never:  []string{"./frontend/provider/..."},
		why:    "whoever works on mail can skip that folder",
	},
	{
		name:  "provision and domain do not import a protocol",
		from:  []string{"frontend/provider/provision", "frontend/domain/..."},
		never: []string{"./frontend/smtp/...", "./frontend/imap/...", "./frontend/pop3/...", "./frontend/managesieve/...", "./frontend/admin/...", "connectrpc.com/..."},
		why:   "every way to administer a cluster must be able to apply the same rules",
		tests: true,
	},
	{
		name:  "the queue does not import Sieve",
		from:  []string{"frontend/queue/..."},
		never: []string{"./frontend/sieve/..."},
		why:   "it runs no script, and package notice writes its mail",
	},
	{
		name:  "parsers do not import sessions or the queue",
		from:  []string{"frontend/imap/imapwire", "frontend/imap/threading", "frontend/message/...", "frontend/mailauth/...", "frontend/sieve"},
		never: []string{"./frontend/imap", "./frontend/session/...", "./frontend/queue/..."},
		why:   "they are tested and fuzzed without a connection",
		tests: true,
	},
	{
		name:  "IMAP does not import SMTP",
		from:  []string{"frontend/imap/..."},
		never: []string{"./frontend/smtp/..."},
		why:   "they interact only through the store",
		tests: true,
	},
	{
		name:  "SMTP and POP3 do not import IMAP",
		from:  []string{"frontend/smtp/...", "frontend/pop3/...", "frontend/queue/..."},
		never: []string{"./frontend/imap/..."},
		why:   "they interact only through the store",
		tests: true,
	},
	{
		name:  "the state is deterministic",
		from:  []string{"mailstore/state/..."},
		never: []string{"time", "math/rand/...", "net/...", "os/...", "crypto/rand"},
		why:   "every replica must apply an entry identically, without clock, randomness or host access",
		except: map[string]string{
			"mailstore/state/statetest -> math/rand/v2": "test helpers draw commands",
		},
	},
	{
		name:  "the state imports neither keys nor replication",
		from:  []string{"mailstore/state/..."},
		never: []string{"./crypto/...", "./cluster/..."},
		but:   []string{"./cluster", "./cluster/host/disk"},
		why:   "a machine's decisions depend only on its rows and the entry",
	},
	{
		name:  "the generic machine and the directory know no mail commands",
		from:  []string{"mailstore/state/machine", "mailstore/state/directory"},
		never: []string{"./mailstore/state"},
		why:   "a group reads only its own state",
		tests: true,
	},
	{
		name:  "the command schema is deterministic",
		from:  []string{"mailstore/command"},
		never: []string{"time", "math/rand/...", "net/...", "os/...", "crypto/rand"},
		why:   "apply decodes with it",
	},
	{
		name:  "the fault harness and its lab speak only SMTP, IMAP and the command line",
		from:  []string{"bench/faults/...", "bench/lab/..."},
		never: []string{"./..."},
		but:   []string{"./bench/faults/...", "./bench/lab/...", "./cluster/host/ports"},
		except: map[string]string{
			"bench/faults/provider -> frontend/provider/stripe/stripetest": "it plays Stripe, as bench/stripego checks",
			"bench/faults/bucket -> bench/perf/corpus":                     "it only generates messages, with no code of the server",
		},
		why:   "it checks the behavior that clients see and must not share the server's assumptions",
		tests: true,
	},
	{
		name:  "no library package imports cmd",
		from:  []string{"crypto/...", "cluster/...", "mailstore/...", "frontend/...", "bench/..."},
		never: []string{"./cmd/..."},
		why:   "it is the wiring of everything else",
		tests: true,
	},
	{
		name:  "only cmd imports bench",
		from:  []string{"crypto/...", "cluster/...", "mailstore/...", "frontend/..."},
		never: []string{"./bench/..."},
		why:   "the server must not contain benchmark code",
		tests: true,
	},
	{
		name: "the server program links no benchmark or test tools",
		from: []string{"cmd/altmail/...", "crypto/...", "cluster/...", "mailstore/...", "frontend/..."},
		never: []string{
			"./bench/...", "gonum.org/...", "github.com/hanwen/go-fuse/...",
			"github.com/anishathalye/porcupine/...", "github.com/johannesboyne/gofakes3/...",
		},
		except: map[string]string{
			"mailstore/offload/offloadtest -> github.com/johannesboyne/gofakes3":               "only tests import it",
			"mailstore/offload/offloadtest -> github.com/johannesboyne/gofakes3/backend/s3mem": "only tests import it",
		},
		why: "an operator should download, build and audit only the server; they belong in cmd/altmail-bench",
	},
	{
		name:   "test helpers stay in tests",
		from:   []string{"..."},
		unless: testHelpers,
		never:  markOurs(testHelpers),
		why:    "they open stores without the guards of a node, and the server must not link a certificate authority",
	},
}

// in reports whether a pattern covers a path.
func in(pattern, path string) bool {
	tree, all := strings.CutSuffix(pattern, "...")
	if !all {
		return pattern == path
	}
	return tree == "" || tree == "./" && strings.HasPrefix(path, "./") || path+"/" == tree || strings.HasPrefix(path, tree)
}

// ours writes an import path as the rules do: ours begin with "./".
func ours(path string) string {
	if rest, ok := strings.CutPrefix(path, module+"/"); ok {
		return "./" + rest
	}
	return path
}

// markOurs writes packages of this module as the rules write imports.
func markOurs(packages []string) []string {
	var imports []string
	for _, pkg := range packages {
		imports = append(imports, "./"+pkg)
	}
	return imports
}

// coversPackage reports whether the rule is about a package.
func (r rule) coversPackage(pkg string) bool {
	matches := func(pattern string) bool { return in(pattern, pkg) }
	return slices.ContainsFunc(r.from, matches) && !slices.ContainsFunc(r.unless, matches)
}

// forbids reports whether a rule forbids an import, and returns the key of the
// exception that would allow it.
func (r rule) forbids(from, to string, test bool) (key string, bad bool) {
	if test && !r.tests || !r.coversPackage(from) {
		return "", false
	}
	to = ours(to)
	if to == "./"+testkitPackage && (test || slices.Contains(testHelpers, from)) {
		return "", false
	}
	covers := func(p string) bool { return in(p, to) }
	if !slices.ContainsFunc(r.never, covers) || slices.ContainsFunc(r.but, covers) || to == "./"+from {
		return "", false
	}
	return from + " -> " + strings.TrimPrefix(to, "./"), true
}

func TestImports(t *testing.T) {
	seen := make([]int, len(rules))
	used := make([]map[string]bool, len(rules))
	for _, f := range source(t) {
		for i, r := range rules {
			if r.coversPackage(f.pkg) {
				seen[i]++
			}
			for _, to := range f.imports() {
				key, bad := r.forbids(f.pkg, to, f.test)
				if !bad {
					continue
				}
				if _, ok := r.except[key]; ok {
					if used[i] == nil {
						used[i] = map[string]bool{}
					}
					used[i][key] = true
					continue
				}
				t.Errorf("%s imports %s\n\trule: %s\n\tbecause %s", f.path, to, r.name, r.why)
			}
		}
	}
	for i, r := range rules {
		if seen[i] == 0 {
			t.Errorf("%s: the rule is about no file at all", r.name)
		}
		for key := range r.except {
			if !used[i][key] {
				t.Errorf("%s: the exception %s is needed no more", r.name, key)
			}
		}
	}
}
