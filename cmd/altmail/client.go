package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"altmail.se/altmail/cmd/altmail/adminclient"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/admin/adminpb/adminpbconnect"
)

// loadConfig reads a node's configuration, failing with the exit code for it.
func loadConfig(path string) (*config.Config, error) {
	c, err := config.Load(path)
	if errors.Is(err, os.ErrPermission) {
		err = fmt.Errorf("%w; run this command as root or as the node's user (altmail)", err)
	} else if errors.Is(err, os.ErrNotExist) {
		err = fmt.Errorf("%w; name the file with --config, or create it with altmail setup", err)
	}
	if err != nil {
		return nil, exit.With(exit.Config, err)
	}
	return c, nil
}

// targetAccount is the account of a command that makes many calls. Each call names both fields,
// because the address can pass to another account meanwhile.
type targetAccount struct{ address, id string }

// findTarget returns the account that has an address now.
func findTarget(e *env, a adminClient, address string) (targetAccount, error) {
	owner, err := a.ShowAccount(e.ctx, &adminpb.ShowAccountRequest{Address: address})
	if err != nil {
		return targetAccount{}, err
	}
	return targetAccount{address: address, id: owner.Id}, nil
}

// adminClient calls the admin API of a node.
type adminClient = adminpbconnect.AdminClient

// dial returns the admin API of the node a configuration file is for.
func (f configFlag) dial() (adminClient, error) {
	c, err := loadConfig(f.Config)
	if err != nil {
		return nil, err
	}
	return adminclient.Dial(c.AdminSocket())
}

// printJSON writes a response as one indented JSON object.
func printJSON(w io.Writer, m proto.Message) error {
	b, err := protojson.MarshalOptions{UseProtoNames: true, EmitUnpopulated: true}.Marshal(m)
	if err != nil {
		return err
	}
	// protojson's spacing is unstable on purpose; re-indenting makes it stable.
	var out bytes.Buffer
	if err := json.Indent(&out, b, "", "  "); err != nil {
		return err
	}
	out.WriteByte('\n')
	_, err = out.WriteTo(w)
	return err
}

// formatCount formats a number with the fitting form of its noun.
func formatCount[N int | int64 | uint32 | uint64](n N, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%d %s", n, many)
}

// printTable writes rows in columns.
func printTable(w io.Writer, head []string, rows [][]string) error {
	tw := tabwriter.NewWriter(w, 0, 8, 2, ' ', 0)
	for _, r := range append([][]string{head}, rows...) {
		if _, err := fmt.Fprintln(tw, strings.Join(r, "\t")); err != nil {
			return err
		}
	}
	return tw.Flush()
}

// isListening reports whether a node answers on its socket. A crashed node leaves the
// socket file behind. Only the lock decides whether the stores are in use.
func isListening(socket string) bool {
	c, err := net.DialTimeout("unix", socket, time.Second)
	if err != nil {
		return !errors.Is(err, os.ErrNotExist) && !errors.Is(err, syscall.ECONNREFUSED)
	}
	c.Close()
	return true
}
