package main

import (
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/mailstore/backup/bucket"
)

// bucketCmd groups the commands for offloading.
type bucketCmd struct {
	Attach bucketAttachCmd `cmd:"" help:"Begin to move old message bodies to a bucket."`
	Status bucketStatusCmd `cmd:"" help:"Show the bytes on the nodes and in the bucket, the backlog and missing objects."`
	Set    bucketSetCmd    `cmd:"" help:"Change the bucket's address or keys, or which bodies are offloaded."`
	Claim  bucketClaimCmd  `cmd:"" help:"Resume offloading after a recovery, or when a copy of the cluster has been stopped."`
	Repair bucketRepairCmd `cmd:"" help:"Restore missing objects and lost bodies from a backup."`
	Detach bucketDetachCmd `cmd:"" help:"Bring all bodies back to the nodes, and empty the bucket."`
}

// readS3Keys reads the file that --s3-keys or --repo-keys names.
func readS3Keys(file string) (keys bucket.Keys, err error) {
	if file == "" {
		return bucket.Keys{}, exit.Errorf(exit.Usage, "a bucket needs --s3-keys")
	}
	b, err := os.ReadFile(file)
	if err != nil {
		return bucket.Keys{}, exit.With(exit.Usage, err)
	}
	keys, err = bucket.ParseKeys(b)
	if err != nil {
		return bucket.Keys{}, exit.With(exit.Data, fmt.Errorf("%s: %w", file, err))
	}
	return keys, nil
}

// bucketFlags are the settings that attach and set share.
type bucketFlags struct {
	configFlag
	jsonFlag
	S3Keys  string           `help:"File with the keys of the bucket: JSON with access_key and secret_key." placeholder:"FILE" type:"path" name:"s3-keys"`
	After   *config.Duration `help:"Offload a body once it has been stored for this long. Default for a new bucket: 30d." placeholder:"DURATION"`
	MinSize *config.Size     `help:"Keep smaller bodies, as compressed, on the nodes. Default for a new bucket: 32KiB." placeholder:"SIZE"`
	Timeout config.Duration  `help:"How long to wait until all old mail is offloaded, and show the progress. Default: do not wait." positive:"" placeholder:"DURATION"`
}

func (f *bucketFlags) buildRequest(address string, needsKeys bool) (*adminpb.BucketRequest, error) {
	r := &adminpb.BucketRequest{Address: address}
	if address != "" {
		// The address goes into the audit log, so one with a password must not leave this process.
		if _, err := bucket.Locate(address, bucket.Keys{}, 0); err != nil {
			return nil, exit.With(exit.Usage, err)
		}
		_, query, _ := strings.Cut(address, "?")
		if query != "" && (!strings.HasPrefix(query, "region=") || strings.ContainsAny(query, "&;")) {
			return nil, exit.With(exit.Usage, bucket.ErrURL)
		}
	}
	if needsKeys || f.S3Keys != "" {
		keys, err := readS3Keys(f.S3Keys)
		if err != nil {
			return nil, err
		}
		r.AccessKey = keys.Access
		r.SecretKey = keys.Secret
	}
	if f.After != nil {
		r.AfterSeconds = new(int64(time.Duration(*f.After) / time.Second))
	}
	if f.MinSize != nil {
		r.MinSize = new(uint64(*f.MinSize))
	}
	return r, nil
}

// finishChange describes the settings after a change, and follows the offloading if asked to.
func (f *bucketFlags) finishChange(e *env, a adminClient, b *adminpb.Bucket) (err error) {
	printBucketSettings(f.textOutput(e), b)
	if f.Timeout == 0 || b.Detaching {
		fmt.Fprintln(e.stderr, "The nodes work in the background; altmail bucket status shows the progress.")
		return f.printResult(e, b, nil)
	}
	fmt.Fprintf(e.stderr, "Each body is read back %s after its upload, and only then freed.\n",
		formatSeconds(b.SettleSeconds))
	first := sumGroups(b).OffloadedBytes
	b, err = followBucket(e, a, f.Timeout, func(b *adminpb.Bucket, progress *bar) bool {
		sum := sumGroups(b)
		done := int64(sum.OffloadedBytes - min(first, sum.OffloadedBytes))
		progress.showBytes("offloaded", done, done+int64(sum.BacklogBytes))
		isComplete := sum.BacklogCounted && sum.BacklogBodies == 0
		return isComplete || b.Detaching || !b.Attached
	})
	if err != nil {
		return f.printResult(e, b, err)
	}
	sum := sumGroups(b)
	fmt.Fprintf(f.textOutput(e), "%s in the bucket\n", formatBodies(sum.OffloadedBodies, sum.OffloadedBytes))
	return f.printResult(e, b, nil)
}

// followBucket polls the bucket's state until isDone. It ends with exit.Partly when warnings
// have lasted for a minute without progress, or after the timeout unless that is 0.
func followBucket(
	e *env, a adminClient, timeout config.Duration, isDone func(*adminpb.Bucket, *bar) bool,
) (*adminpb.Bucket, error) {
	progress := newBar(e.stderr, false)
	defer progress.end()
	start := time.Now()
	lastProgress := start
	var offloaded uint64
	for {
		b, err := a.ShowBucket(e.ctx, &adminpb.ShowBucketRequest{})
		timedOut := timeout > 0 && time.Since(start) >= time.Duration(timeout)
		switch {
		case err != nil:
			// The node may be unavailable for a minute, as during a restart.
			if exit.Code(err) != exit.Unavailable || time.Since(lastProgress) > time.Minute || timedOut {
				return nil, fmt.Errorf("%w; the nodes go on by themselves, see altmail bucket status", err)
			}
		case isDone(b, progress):
			return b, nil
		case timedOut:
			return b, exit.Errorf(exit.Partly, "the nodes go on by themselves; see altmail bucket status")
		case sumGroups(b).OffloadedBodies != offloaded || len(b.Warnings) == 0:
			lastProgress = time.Now()
			offloaded = sumGroups(b).OffloadedBodies
		default:
			patience := min(time.Minute, 2*time.Duration(b.SettleSeconds)*time.Second)
			if time.Since(lastProgress) > patience {
				return b, exit.Errorf(exit.Partly, "the nodes keep trying, but %s", strings.Join(b.Warnings, "\n"))
			}
		}
		select {
		case <-e.ctx.Done():
			return nil, fmt.Errorf("%w; the nodes go on by themselves, see altmail bucket status", e.ctx.Err())
		case <-time.After(500 * time.Millisecond):
		}
	}
}

// sumGroups adds up the groups. The backlog is counted if that of each group is.
func sumGroups(b *adminpb.Bucket) *adminpb.Bucket_Group {
	sum := &adminpb.Bucket_Group{BacklogCounted: true}
	for _, g := range b.Groups {
		sum.OffloadedBodies += g.OffloadedBodies
		sum.OffloadedBytes += g.OffloadedBytes
		sum.BacklogBodies += g.BacklogBodies
		sum.BacklogBytes += g.BacklogBytes
		sum.BacklogCounted = sum.BacklogCounted && g.BacklogCounted
	}
	return sum
}

func formatBodies(bodies, bytes uint64) string {
	return fmt.Sprintf("%s (%s)", humanize.IBytes(bytes), formatCount(bodies, "body", "bodies"))
}

func formatSeconds(seconds int64) string {
	return config.Duration(time.Duration(seconds) * time.Second).String()
}

func printBucketSettings(w io.Writer, b *adminpb.Bucket) {
	fmt.Fprintf(w, "bucket %s, folder %s\n", b.Address, b.Prefix)
	if b.Detaching {
		fmt.Fprintln(w, "it is being detached")
		return
	}
	fmt.Fprintf(w, "bodies from %s are offloaded after %s", humanize.IBytes(b.MinSize), formatSeconds(b.AfterSeconds))
	if b.CurrentAfterSeconds < b.AfterSeconds {
		fmt.Fprintf(w, "; now after %s, because a disk is more than 70 %% full", formatSeconds(b.CurrentAfterSeconds))
	}
	fmt.Fprintln(w)
}

type bucketAttachCmd struct {
	Address string `arg:"" help:"s3://HOST/BUCKET or s3://HOST/BUCKET/FOLDER, with ?region=NAME if needed; s3+http:// uses no TLS. The attached bucket's address cancels a detach."`
	bucketFlags
}

func (c *bucketAttachCmd) Run(e *env) error {
	r, err := c.buildRequest(c.Address, true)
	if err != nil {
		return err
	}
	a, err := c.dial()
	if err != nil {
		return err
	}
	b, err := a.AttachBucket(e.ctx, r)
	if err != nil {
		return err
	}
	return c.finishChange(e, a, b)
}

type bucketSetCmd struct {
	Address string `help:"New address of the same objects, or of a copy of them." placeholder:"URL"`
	bucketFlags
	AcceptRisk []string `help:"missing-objects: take the new address although objects are missing there." placeholder:"RISK" enum:"missing-objects" needs:"address"`
}

func (c *bucketSetCmd) Run(e *env) error {
	if c.Address == "" && c.S3Keys == "" && c.After == nil && c.MinSize == nil && c.Timeout == 0 {
		return exit.Errorf(exit.Usage, "give at least one of --address, --s3-keys, --after and --min-size")
	}
	r, err := c.buildRequest(c.Address, false)
	if err != nil {
		return err
	}
	r.AcceptRisk = c.AcceptRisk
	a, err := c.dial()
	if err != nil {
		return err
	}
	b, err := a.SetBucket(e.ctx, r)
	if err != nil {
		return err
	}
	return c.finishChange(e, a, b)
}

type bucketStatusCmd struct {
	configFlag
	jsonFlag
}

func (c *bucketStatusCmd) Run(e *env, a adminClient) error {
	b, err := a.ShowBucket(e.ctx, &adminpb.ShowBucketRequest{Messages: true})
	if err != nil {
		return err
	}
	if err := printBucket(c.textOutput(e), b); err != nil {
		return err
	}
	if len(b.Warnings) > 0 {
		err = exit.Errorf(exit.Partly, "%s", strings.Join(b.Warnings, "\n"))
	}
	return c.printResult(e, b, err)
}

func printBucket(w io.Writer, b *adminpb.Bucket) error {
	if b.Attached {
		printBucketSettings(w, b)
	} else {
		fmt.Fprintln(w, "no bucket is attached; the nodes hold all mail")
	}
	var rows [][]string
	for _, g := range b.Groups {
		backlog, swept := "-", "-"
		if g.BacklogCounted {
			backlog = formatBodies(g.BacklogBodies, g.BacklogBytes)
		}
		if g.LastSweep != 0 {
			swept = humanize.Time(time.Unix(g.LastSweep, 0))
		}
		rows = append(rows, []string{
			fmt.Sprint(g.Group), formatBodies(g.LocalBodies, g.LocalBytes),
			formatBodies(g.OffloadedBodies, g.OffloadedBytes),
			backlog, swept, strconv.FormatUint(g.Missing, 10),
		})
	}
	head := []string{"GROUP", "ON THIS NODE", "IN THE BUCKET", "BACKLOG", "LAST SWEEP", "MISSING"}
	if err := printTable(w, head, rows); err != nil {
		return err
	}
	if len(b.MissingMessages) == 0 {
		return nil
	}

	rows = nil
	for _, m := range b.MissingMessages {
		rows = append(rows, []string{m.Account, time.Unix(m.Stored, 0).Format(time.DateTime), m.EmailId, m.Object})
	}
	fmt.Fprintln(w)
	return printTable(w, []string{"ACCOUNT", "STORED", "EMAILID", "MISSING OBJECT"}, rows)
}

type bucketClaimCmd struct {
	configFlag
	jsonFlag
}

func (c *bucketClaimCmd) Run(e *env, a adminClient) error {
	b, err := a.ClaimBucket(e.ctx, &adminpb.ClaimBucketRequest{})
	if err != nil {
		return err
	}
	fmt.Fprintf(c.textOutput(e),
		"this cluster owns the folder %s again. It deletes objects once no other cluster has shown itself for %s\n",
		b.Prefix, formatSeconds(2*b.SettleSeconds))
	return c.printResult(e, b, nil)
}

type bucketDetachCmd struct {
	configFlag
	jsonFlag
	KeepObjects bool            `help:"Delete nothing in the bucket, for example because another cluster uses it. Mail that is deleted later stays there, sealed."`
	NoWait      bool            `help:"Return at once; the nodes work in the background." excludes:"timeout"`
	Timeout     config.Duration `help:"How long to wait until all mail is back on the nodes. Default: no limit." positive:"" placeholder:"DURATION"`
}

func (c *bucketDetachCmd) Run(e *env, a adminClient) error {
	b, err := a.DetachBucket(e.ctx, &adminpb.DetachBucketRequest{KeepObjects: c.KeepObjects})
	if err != nil {
		return err
	}
	all := sumGroups(b)
	fmt.Fprintf(e.stderr, "Bringing %s back. That goes on by itself, whatever happens to this command.\n",
		formatBodies(all.OffloadedBodies, all.OffloadedBytes))
	if c.NoWait {
		return c.printResult(e, b, nil)
	}
	b, err = followBucket(e, a, c.Timeout, func(b *adminpb.Bucket, progress *bar) bool {
		left := sumGroups(b)
		done := all.OffloadedBytes - min(left.OffloadedBytes, all.OffloadedBytes)
		progress.showBytes("brought back", int64(done), int64(all.OffloadedBytes))
		return !b.Detaching || (left.OffloadedBodies == 0 && !c.KeepObjects)
	})
	if err != nil {
		return c.printResult(e, b, err)
	}
	switch {
	case !b.Attached:
		fmt.Fprintln(c.textOutput(e), "all mail is on the nodes, and the bucket is detached")
	case b.Detaching:
		fmt.Fprintf(c.textOutput(e), "all mail is on the nodes. Deleting the objects begins in %s; "+
			"keep the bucket and its keys until altmail bucket status says that no bucket is attached\n",
			formatSeconds(2*b.SettleSeconds))
	default:
		return exit.Errorf(exit.Failed, "somebody cancelled the detach")
	}
	return c.printResult(e, b, nil)
}
