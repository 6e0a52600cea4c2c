package main

import (
	"archive/zip"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"

	"altmail.se/altmail/bench/lab/customer"
	"altmail.se/altmail/cluster/ports"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/mailstore/command"
)

// TestLevels opens a data directory of every feature level (P8). The archives
// are never regenerated; open.txtar describes how to make one for a new level.
func TestLevels(t *testing.T) {
	t.Parallel()
	for level := 1; level <= command.Level; level++ {
		t.Run(fmt.Sprint(level), func(t *testing.T) {
			testscript.Run(t, testscript.Params{
				Dir: "testdata/levels",
				Cmds: map[string]func(*testscript.TestScript, bool, []string){
					"exits": cmdExits, "await": cmdAwait, "nodeconfig": cmdNodeConfig, "term": cmdTerm, "addweb": cmdAddWeb, "customers": cmdCustomers,
				},
				Condition: func(cond string) (bool, error) {
					var from int
					_, err := fmt.Sscanf(cond, "level%d", &from)
					return level >= from, err
				},
				Setup: func(env *testscript.Env) error {
					z, err := zip.OpenReader(fmt.Sprintf("testdata/levels/%d.zip", level))
					if err != nil {
						return err
					}
					defer z.Close()
					if err := os.CopyFS(env.WorkDir, z); err != nil {
						return err
					}
					return os.Chmod(filepath.Join(env.WorkDir, "n1.key"), 0o600)
				},
			})
		})
	}
}

// cmdAddWeb gives n1 a web listener.
func cmdAddWeb(ts *testscript.TestScript, _ bool, _ []string) {
	c, err := config.Load(ts.MkAbs("n1.toml"))
	ts.Check(err)
	c.Web.Listen, err = ports.Free(1)
	ts.Check(err)
	c.Outbound.LoopbackOnly = true
	ts.Check(os.WriteFile(ts.MkAbs("n1.toml"), c.Encode(), 0o600))
}

// cmdCustomers checks the data of the accounts in customers.json at n1.
func cmdCustomers(ts *testscript.TestScript, _ bool, _ []string) {
	var all []customer.Customer
	ts.Check(json.Unmarshal([]byte(ts.ReadFile("customers.json")), &all))
	c, err := config.Load(ts.MkAbs("n1.toml"))
	ts.Check(err)
	program, err := exec.LookPath("altmail")
	ts.Check(err)
	ctx, cancel := context.WithTimeout(context.Background(), 4*patience)
	defer cancel()
	for _, u := range all {
		ts.Check(u.VerifyStored(ctx, customer.Node{Program: program, Config: ts.MkAbs("n1.toml"), IMAPS: c.IMAPS.Listen[0], Web: c.Web.Listen[0]}))
	}
}
