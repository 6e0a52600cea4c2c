package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"strings"
	"sync"
	"time"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/cluster/host/disk"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/datadir"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/cmd/altmail/server"
	"altmail.se/altmail/cmd/altmail/server/unlock"
	"altmail.se/altmail/cmd/altmail/server/upgrade"
	"altmail.se/altmail/cmd/altmail/setup"
	"altmail.se/altmail/crypto/keyring"
	"altmail.se/altmail/crypto/pki"
	"altmail.se/altmail/frontend/admin/adminpb"
)

// clusterCmd groups the cluster commands.
type clusterCmd struct {
	Init        clusterInitCmd        `cmd:"" help:"Make this node the first of a new cluster."`
	Invite      clusterInviteCmd      `cmd:"" help:"Invite a new node, or list and remove invites."`
	Join        clusterJoinCmd        `cmd:"" help:"Make this node a member of a running cluster."`
	Status      clusterStatusCmd      `cmd:"" help:"Show whether mail is served, the nodes, and all problems. Exits 3 if something needs attention."`
	Leave       clusterLeaveCmd       `cmd:"" help:"Remove this node from the cluster and stop it. It first waits for a successor that is still copying."`
	Evict       clusterEvictCmd       `cmd:"" help:"Remove a dead or stolen node from the cluster."`
	Transfer    clusterTransferCmd    `cmd:"" help:"Hand leadership to another node."`
	AddGroup    clusterAddGroupCmd    `cmd:"" help:"Add a mail group, which gets the new accounts."`
	Compare     clusterCompareCmd     `cmd:"" help:"Check that all nodes hold the same data."`
	Open        clusterOpenCmd        `cmd:"" help:"Let users log in after a restore or a recovery."`
	ConfirmTime clusterConfirmTimeCmd `cmd:"" help:"Confirm that the clocks are right after they jumped ahead, or after all nodes were off for more than a day."`
	Recover     clusterRecoverCmd     `cmd:"" help:"Rebuild the cluster from one node after the majority is permanently lost."`
	Skip        clusterSkipCmd        `cmd:"" help:"Skip a log entry that stops every node."`
}

type clusterInitCmd struct {
	configFlag
	jsonFlag
	MailGroups uint32 `help:"Number of Raft groups that the accounts are spread over. One is the most efficient; with more, a slow command delays fewer accounts. altmail cluster add-group adds one later. Default: ${default}." default:"1" placeholder:"N"`
}

// initCluster makes the node of a configuration file the first of a new cluster.
func initCluster(e *env, path string, mailGroups uint32) (*config.Config, member.Identity, error) {
	cfg, ring, err := newKeyring(e, path, false)
	if err != nil {
		return nil, member.Identity{}, err
	}
	defer ring.Close()
	id, err := member.Init(ring, cfg.Name, cfg.Cluster.AdvertiseAddr(), mailGroups, server.FeatureLevel)
	return cfg, id, err
}

func (c *clusterInitCmd) Run(e *env) error {
	cfg, id, err := initCluster(e, c.Config, c.MailGroups)
	if err != nil {
		return err
	}
	fmt.Fprintf(c.textOutput(e), "cluster %s begun by node %s (%s)\n", id.Cluster, cfg.Name, id.Node)
	fmt.Fprintf(e.stderr,
		"Keep a copy of %s in a safe place: without it this node's data cannot be read.\nNow start it: %s\n",
		cfg.KeyPlace(), c.startCommand())
	return c.printResult(e, object{"cluster": id.Cluster, "node": id.Node, "name": cfg.Name}, nil)
}

// startCommand returns the command that starts the node with this configuration.
func (f configFlag) startCommand() string {
	if f.Config == defaultConfig && runtime.GOOS == "linux" {
		return "systemctl enable --now altmail"
	}
	return "altmail serve --config " + f.Config
}

type clusterJoinCmd struct {
	configFlag
	jsonFlag
	TokenFile string `help:"File with the token; - is standard input." required:"" placeholder:"FILE"`
}

func (c *clusterJoinCmd) Run(e *env) error {
	text, err := readToken(e, c.TokenFile)
	if err != nil {
		return err
	}
	tok, err := pki.ParseToken(text)
	if err != nil {
		return exit.Errorf(exit.Data, "--token-file %s: %w", c.TokenFile, err)
	}
	cfg, id, err := joinCluster(e, c.Config, tok)
	if err != nil {
		return err
	}
	fmt.Fprintf(c.textOutput(e), "node %s (%s) is a member of cluster %s\n", cfg.Name, id.Node, id.Cluster)
	fmt.Fprintf(e.stderr, "Now start it: %s\nIt then copies all data; altmail cluster status shows the progress.\n",
		c.startCommand())
	return c.printResult(e, object{"cluster": id.Cluster, "node": id.Node, "name": cfg.Name}, nil)
}

// joinCluster makes the node of a configuration file a member of a token's cluster.
func joinCluster(e *env, path string, tok *pki.Token) (*config.Config, member.Identity, error) {
	cfg, ring, err := newKeyring(e, path, false)
	if err != nil {
		return nil, member.Identity{}, err
	}
	defer ring.Close()
	if tok == nil {
		return nil, member.Identity{}, exit.Errorf(exit.Usage, "the join is not finished; give the token again")
	}
	id, err := member.Join(e.ctx, ring, tok, cfg.Name, cfg.Cluster.AdvertiseAddr(), server.FeatureLevel)
	switch {
	case errors.Is(err, member.ErrNoToken):
		err = exit.Errorf(exit.NotAllowed, "the token was used already or has expired, or was revoked. "+
			"Create another on a running node: altmail cluster invite")
	case errors.Is(err, member.ErrClusterTooOld):
		err = upgrade.ErrSkipped
	case errors.Is(err, member.ErrNameTaken): // the command can be repeated with another name
		err = exit.Errorf(exit.Config,
			"%w; if that node is lost, altmail cluster evict %s on another node frees the name", err, cfg.Name)
	default:
		err = exit.With(exit.Unavailable, err)
	}
	return cfg, id, err
}

// newKeyring makes the data directory and keyring of a node that has none, or
// opens the keyring of a join that was cut short.
// Only a restore may continue in a directory that holds data.
func newKeyring(e *env, path string, restoring bool) (*config.Config, *keyring.Ring, error) {
	cfg, err := loadConfig(path)
	if err != nil {
		return nil, nil, err
	}
	if cfg.Key.Source == config.SourcePeers {
		return nil, nil, exit.Errorf(exit.Config, "a new node begins with a key of its own: "+
			"key.source = \"file\" first, and altmail key source peers when it runs")
	}
	if err := disk.MakeMissingDir(disk.Private, cfg.DataDir); err != nil {
		return nil, nil, err
	}
	if err := datadir.CheckOwner(cfg.DataDir); err != nil {
		return nil, nil, err
	}

	// A directory with stores is refused. If it has a keyring too, it may be that of a member, which is
	// the better explanation.
	var occupied error
	if !restoring {
		occupied = server.CheckNoStores(cfg, exit.NotAllowed)
	}
	_, statErr := os.Stat(cfg.KeyringPath())
	if statErr != nil && occupied != nil {
		return nil, nil, occupied
	}
	if cfg.Key.Source == config.SourceFile {
		if err := prepareKeyFile(e, cfg, errors.Is(statErr, os.ErrNotExist)); err != nil {
			return nil, nil, err
		}
	}

	ring, err := keyring.Create(cfg.KeyringPath(), keySource(e, cfg))
	if errors.Is(err, keyring.ErrExists) {
		ring, err = keyring.Open(cfg.KeyringPath(), keySource(e, cfg))
	}
	if err != nil {
		return nil, nil, err
	}
	if err := checkNotMember(cfg, ring); err != nil {
		ring.Close()
		return nil, nil, err
	}
	if occupied != nil {
		ring.Close()
		return nil, nil, occupied
	}
	return cfg, ring, nil
}

// prepareKeyFile creates a missing unlock key, and warns if the key is on the device of the data. It
// creates a key only for a new keyring: replacing that of an existing one would hide the real problem.
func prepareKeyFile(e *env, cfg *config.Config, isNewKeyring bool) error {
	if isNewKeyring {
		err := keyring.CreateFileKey(cfg.Key.File)
		switch {
		case errors.Is(err, os.ErrExist), errors.Is(err, keyring.ErrExists): // the node uses that key
		case err != nil:
			return err
		default:
			fmt.Fprintf(e.stderr, "made the unlock key %s\n", cfg.Key.File)
		}
	}
	if same, err := keyring.SameDevice(cfg.Key.File, cfg.DataDir); err == nil && same {
		fmt.Fprintln(e.stderr, "warning: "+keyOnDataDisk)
	}
	return nil
}

// checkNotMember returns setup.ErrMember if the keyring is that of a member.
func checkNotMember(cfg *config.Config, ring *keyring.Ring) error {
	_, isMember, err := member.LoadLocal(ring)
	if err != nil {
		return err
	}
	if isMember {
		return exit.Errorf(exit.NotAllowed, "%s %w", cfg.DataDir, setup.ErrMember)
	}
	return nil
}

func keySource(e *env, cfg *config.Config) keyring.Source {
	return unlock.Source(e.ctx, cfg, func() ([]byte, error) { return readPassphrase(e) })
}

func readToken(e *env, file string) (string, error) {
	r := e.stdin
	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return "", exit.With(exit.Data, err)
		}
		defer f.Close()
		r = f
	}
	b, err := io.ReadAll(io.LimitReader(r, 16<<10))
	return string(b), err
}

type clusterLeaveCmd struct {
	configFlag
	jsonFlag
	AcceptRisk []string `help:"Leave in spite of a named risk: one-copy (a single node remains), lose-quorum (mail stops), lose-copies (mail may be lost)." placeholder:"RISK" enum:"one-copy,lose-quorum,lose-copies"`
}

func (c *clusterLeaveCmd) Run(e *env, a adminClient) error {
	ctx, stopProgress := context.WithCancel(e.ctx)
	var progress sync.WaitGroup
	progress.Go(func() { showLeaveProgress(ctx, e.stderr, a) })
	r, err := a.Leave(e.ctx, &adminpb.LeaveRequest{AcceptRisk: c.AcceptRisk})
	stopProgress()
	progress.Wait()
	if err != nil {
		return explainBrokenLeave(e.ctx, err)
	}
	fmt.Fprintln(c.textOutput(e), "this node has left the cluster; its data directory can be wiped")
	printOutlook(c.textOutput(e), r.Outlook)
	return c.printResult(e, r, nil)
}

// explainBrokenLeave adds the next step to the error of a leave whose outcome is unknown.
func explainBrokenLeave(ctx context.Context, err error) error {
	switch {
	case ctx.Err() != nil:
		return errors.New("interrupted; keep this node's data. It stays in the cluster, " +
			"unless altmail cluster status says that it has begun to leave")
	case exit.Code(err) == exit.Unavailable:
		return fmt.Errorf("%w\nkeep this node's data; start the node if it has stopped, and run the command again", err)
	}
	return err
}

// showLeaveProgress prints what a leave waits for, until ctx ends.
func showLeaveProgress(ctx context.Context, w io.Writer, a adminClient) {
	printed := map[string]bool{}
	for pause := time.Second; cluster.Sleep(ctx, pause); pause = min(2*pause, lineEvery) {
		status, err := a.ClusterStatus(ctx, &adminpb.ClusterStatusRequest{})
		if err != nil {
			continue // the node stops when it has left, and the leave itself reports any failure
		}
		for _, c := range status.Conditions {
			if c.Code == string(member.LeaveWaiting.Code) && !printed[c.Text] {
				printed[c.Text] = true
				fmt.Fprintln(w, c.Text)
			}
		}
		printCopies(w, status)
	}
}

// printOutlook prints what the next failure means.
func printOutlook(w io.Writer, outlook string) {
	fmt.Fprintln(w, "The cluster now has", outlook)
}

type clusterEvictCmd struct {
	configFlag
	jsonFlag
	Node       string          `arg:"" help:"Name or id of the node."`
	Stolen     bool            `help:"The node may be stolen: replace the keys it knew, and print what a thief can still read."`
	Timeout    config.Duration `help:"With --stolen: how long to wait for the new keys. Default: ${default}." default:"5m" needs:"stolen" positive:"" placeholder:"DURATION"`
	NoWait     bool            `help:"Return at once. The nodes replace the keys in the background." excludes:"timeout" needs:"stolen"`
	AcceptRisk []string        `help:"Evict in spite of a named risk: one-copy (a single node remains), lose-quorum (mail stops), lose-copies (mail may be lost)." placeholder:"RISK" enum:"one-copy,lose-quorum,lose-copies"`
}

func (c *clusterEvictCmd) Run(e *env, a adminClient) error {
	var newest uint32
	if c.Stolen {
		k, err := a.KeyStatus(e.ctx, &adminpb.KeyStatusRequest{})
		if err != nil {
			return err
		}
		for _, r := range k.Roots {
			newest = max(newest, r.Epoch)
		}
	}
	r, err := a.Evict(e.ctx, &adminpb.EvictRequest{Node: c.Node, Stolen: c.Stolen, AcceptRisk: c.AcceptRisk})
	if err != nil {
		return err
	}
	fmt.Fprintf(c.textOutput(e), "node %s is evicted and cannot come back\n", r.Node)
	printOutlook(c.textOutput(e), r.Outlook)
	result := object{"node": r.Node, "outlook": r.Outlook}
	if c.Stolen {
		fmt.Fprintf(c.adviceOutput(e), stolenText, r.Node)
		if !c.NoWait {
			err = c.awaitRoot(e, a, newest+1, time.Duration(c.Timeout))
		}
		result["epoch"] = newest + 1
		result["rotated"] = !c.NoWait && err == nil
	}
	return c.printResult(e, result, err)
}

// stolenText is what the operator of a stolen node must know.
const stolenText = `
The cluster changes its root key now, and every account gets a new key, for new
mail and for the mail it has. That goes on by itself, whatever happens to this
command. Join tokens, invitations and password links are void; make new ones.

Anyone with %s's disk and unlock key can still read, on that disk:
  - all mail, names, addresses and filters up to now
  - password verifiers, to try passwords against, and the keys of two-step login
The disk alone opens nothing, if its unlock key lay elsewhere.

What altmail does not do for you:
  - the key for DNS updates: the thief can redirect your mail. Replace it at the
    primary now, and run altmail domain updates enable --key-file FILE
  - passwords: change them, weak ones first   altmail account passwd ADDRESS
  - two-step login: users turn it off and on again, for a new key
  - DKIM keys: the thief can sign mail as any of your domains. For each, run
    altmail domain dkim rotate DOMAIN --restart, follow its steps, and then
    delete the old DKIM records from DNS at once. Begin with provider.domain,
    which also renews the domains that refer to it by CNAME
  - a certificate in tls.cert_file, if nodes share it: have it revoked and renewed
  - TLSA records: automatic certificates get a new key and are revoked, but only
    once DNS has that key or no TLSA record. Publish what altmail domain dns DOMAIN
    prints for your own domain now, and again when cluster status asks
  - the keys of a bucket: the thief can delete offloaded mail. Make new ones at
    the store, run altmail bucket set --s3-keys FILE, and revoke the old ones
  - the secret of Stripe's webhook: the thief can forge payments. Roll it in
    Stripe's dashboard, and run altmail billing enable
  - the cluster's CA stays. Its key may be known, but a certificate lets nobody
    in: members are known by their own keys, and joining needs a token
  - disks and backups from before the change open with the keys the thief has:
    keep them from the thief
`

type clusterTransferCmd struct {
	configFlag
	jsonFlag
	Node  string  `arg:"" optional:"" help:"Name or id of the new leader. Default: any other node."`
	Group *uint32 `help:"Only this group." placeholder:"N"`
}

func (c *clusterTransferCmd) Run(e *env, a adminClient) error {
	r, err := a.Transfer(e.ctx, &adminpb.TransferRequest{Node: c.Node, Group: c.Group})
	if err != nil {
		return err
	}
	var gs []string
	for _, g := range r.Groups {
		gs = append(gs, fmt.Sprint(g))
	}
	if len(gs) == 0 {
		fmt.Fprintln(c.textOutput(e), "nothing to hand over")
	} else {
		fmt.Fprintf(c.textOutput(e), "handed over: group %s\n", strings.Join(gs, ", "))
	}
	return c.printResult(e, r, nil)
}

type clusterConfirmTimeCmd struct {
	configFlag
	jsonFlag
}

func (c *clusterConfirmTimeCmd) Run(e *env, a adminClient) error {
	r, err := a.ConfirmTime(e.ctx, &adminpb.ConfirmTimeRequest{})
	if err != nil {
		return err
	}
	if c.JSON {
		return printJSON(e.stdout, r)
	}
	fmt.Fprintf(e.stdout, "the cluster's time is %s\n", time.UnixMilli(r.Time).UTC().Format(time.RFC3339))
	return nil
}

type clusterCompareCmd struct {
	configFlag
	jsonFlag
}

func (c *clusterCompareCmd) Run(e *env, a adminClient) error {
	r, err := a.CompareReplicas(e.ctx, &adminpb.CompareReplicasRequest{})
	if err != nil {
		return err
	}
	if c.JSON {
		err = printJSON(e.stdout, r)
	} else {
		var rows [][]string
		for _, g := range r.Groups {
			verdict := "equal"
			if !g.Equal {
				verdict = "NOT EQUAL"
			}
			rows = append(rows, []string{
				fmt.Sprint(g.Group), fmt.Sprint(g.Index), fmt.Sprint(g.Agree),
				fmt.Sprint(g.Differ), fmt.Sprint(g.Unknown), verdict,
			})
		}
		err = printTable(e.stdout, []string{"GROUP", "INDEX", "AGREE", "DIFFER", "SILENT", "VOTERS ARE"}, rows)
	}
	if err != nil {
		return err
	}
	if !r.Equal {
		return exit.Errorf(exit.Partly,
			"the replicas differ, or a node did not answer; see altmail cluster status and altmail check --repair")
	}
	return nil
}
