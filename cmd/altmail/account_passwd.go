package main

import (
	"bufio"
	"errors"
	"fmt"
	"slices"
	"strings"

	"connectrpc.com/connect"

	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/crypto/passwd"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/lookup"
)

// These are the risks of importing passwords.
const (
	riskPlain     = "plain-passwords" // the file holds plaintext passwords
	riskReplace   = "replace-passwords"
	riskAddresses = "any-address" // it overrides the rule for addresses
)

type accountImportPasswdCmd struct {
	configFlag
	jsonFlag
	File       string       `arg:"" help:"A passwd-file of mode 600, with lines like user:{SCHEME}hash." type:"path"`
	Domain     string       `help:"Domain for user names without one." placeholder:"DOMAIN"`
	Scheme     string       `help:"Scheme for hashes without a {SCHEME} prefix. Default: ${default}." default:"CRYPT" placeholder:"SCHEME"`
	Quota      *config.Size `help:"Bytes each new account may hold; 0 is no limit. Default: limits.default_quota." placeholder:"SIZE"`
	AcceptRisk []string     `help:"Accept a risk: plain-passwords (hash and import cleartext passwords), replace-passwords (overwrite those of existing accounts), any-address (also reserved names, look-alikes, and addresses that take mail or a login from another account)." placeholder:"RISK" enum:"plain-passwords,replace-passwords,any-address"`
}

// passwdLine is a user of a passwd-file.
type passwdLine struct {
	number  int
	address string
	check   passwd.Checker // nil for a plaintext password
	clear   []byte
}

// userOutcome is what the import did with one user.
type userOutcome int

const (
	userKept userOutcome = iota
	userMade
	userReplaced
	userRefused
)

// Run reads the whole file before it changes anything.
func (c *accountImportPasswdCmd) Run(e *env) error {
	users, bad, err := c.readFile(e)
	if err != nil {
		return err
	}
	a, err := c.dial()
	if err != nil {
		return err
	}
	made, replaced, kept := 0, 0, 0
	for i := range users {
		u := &users[i]
		outcome, err := c.importUser(e, a, u)
		if err != nil {
			return fmt.Errorf("%s: %w", u.address, err)
		}
		switch outcome {
		case userMade:
			made++
		case userReplaced:
			replaced++
		case userRefused:
			bad++
		default:
			kept++
		}
	}
	fmt.Fprintf(c.textOutput(e), "%s made, %s replaced, %s\n",
		formatCount(made, "account", "accounts"), formatCount(replaced, "password", "passwords"),
		formatCount(kept, "account left as it is", "accounts left as they are"))
	switch {
	case bad > 0:
		err = exit.Errorf(exit.Partly, "%d lines could not be imported; see above", bad)
	case kept > 0:
		err = exit.Errorf(exit.Partly,
			"%d accounts already exist and keep their passwords (--accept-risk=%s to replace them)", kept, riskReplace)
	}
	return c.printResult(e, object{"created": made, "replaced": replaced, "kept": kept, "invalid_lines": bad}, err)
}

// readFile parses the file. It reports and counts invalid lines.
func (c *accountImportPasswdCmd) readFile(e *env) (users []passwdLine, bad int, err error) {
	f, err := openSecret(c.File)
	if err != nil {
		return nil, 0, err
	}
	defer f.Close()
	sc := bufio.NewScanner(f)
	for n := 1; sc.Scan(); n++ {
		u, err := c.parseLine(n, sc.Text())
		if errors.Is(err, passwd.ErrCleartext) {
			return nil, 0, exit.Errorf(exit.NotAllowed, "%s:%d: %w (--accept-risk=%s to hash and import it)",
				c.File, n, err, riskPlain)
		}
		if err != nil {
			fmt.Fprintf(e.stderr, "%s:%d: %v\n", c.File, n, err)
			bad++
			continue
		}
		if u != nil {
			users = append(users, *u)
		}
	}
	if err := sc.Err(); err != nil {
		return nil, 0, exit.With(exit.Data, fmt.Errorf("%s: %w", c.File, err))
	}
	return users, bad, nil
}

// parseLine reads one line. It returns nil for a line without a user.
func (c *accountImportPasswdCmd) parseLine(n int, text string) (*passwdLine, error) {
	text = strings.TrimRight(text, "\r")
	if text == "" || strings.HasPrefix(text, "#") {
		return nil, nil
	}
	user, rest, ok := strings.Cut(text, ":")
	if !ok || user == "" {
		return nil, errors.New("expected user:password")
	}
	// A hash has no colon. A plaintext password ends at its first colon, as in Dovecot.
	field, _, _ := strings.Cut(rest, ":")
	u := &passwdLine{number: n, address: user}
	if !strings.Contains(user, "@") {
		if c.Domain == "" {
			return nil, fmt.Errorf("user %q has no domain: use --domain", user)
		}
		u.address += "@" + c.Domain
	}
	// Reject an invalid address here, or every import would fail at this line.
	local, domain, ok := address.Split(u.address)
	if !ok {
		return nil, fmt.Errorf("%q is not an address", u.address)
	}
	if _, _, err := address.ParseParts(local, domain); err != nil {
		return nil, fmt.Errorf("user %q: %w", user, err)
	}
	if strings.Contains(local, lookup.CatchAll) {
		return nil, fmt.Errorf("user %q: an account name cannot contain *", user)
	}
	var err error
	u.check, err = passwd.ParseDovecot(field, c.Scheme)
	if errors.Is(err, passwd.ErrCleartext) && slices.Contains(c.AcceptRisk, riskPlain) {
		u.clear, ok = passwd.Cleartext(field, c.Scheme)
		if ok {
			err = passwd.Usable(u.clear)
		}
	}
	if err != nil {
		return nil, err
	}
	// The cluster takes a name that could not be typed only for an account that moves in, which a hash shows.
	if u.clear != nil && !address.IsPlainLocalPart(local) {
		u.check, err = passwd.NewVerifier(u.clear)
		u.clear = nil
	}
	return u, err
}

// encodeVerifier returns the user's hash for the admin API, or "" for a plaintext password.
func (u *passwdLine) encodeVerifier() string {
	if u.check == nil {
		return ""
	}
	return u.check.Encode()
}

// importUser makes one account, or replaces its password.
func (c *accountImportPasswdCmd) importUser(e *env, a adminClient, u *passwdLine) (userOutcome, error) {
	added, err := a.AddAccount(e.ctx, &adminpb.AddAccountRequest{
		Address:    u.address,
		Password:   u.clear,
		Verifier:   u.encodeVerifier(),
		QuotaBytes: countQuotaBytes(c.Quota),
		Imported:   !slices.Contains(c.AcceptRisk, riskAddresses),
	})
	if refusal, ok := errors.AsType[*connect.Error](err); ok && refusal.Code() == connect.CodePermissionDenied {
		fmt.Fprintf(e.stderr, "%s:%d: %s (--accept-risk=%s to import it)\n",
			c.File, u.number, refusal.Message(), riskAddresses)
		return userRefused, nil
	}

	show := &adminpb.ShowAccountRequest{Address: u.address}
	switch {
	case connect.CodeOf(err) == connect.CodeAlreadyExists:
		if _, showErr := a.ShowAccount(e.ctx, show); showErr != nil {
			return 0, err // the address may only be held, and belong to no account
		}
		return c.updateUser(e, a, u)
	case err != nil:
		return 0, err
	case added.Existed:
		if _, err := a.ShowAccount(e.ctx, show); err != nil {
			return 0, err
		}
		return c.updateUser(e, a, u)
	}
	printNotes(e, added.Notes)
	return userMade, nil
}

// updateUser replaces the password of an existing account, if the operator accepts that risk.
func (c *accountImportPasswdCmd) updateUser(e *env, a adminClient, u *passwdLine) (userOutcome, error) {
	if !slices.Contains(c.AcceptRisk, riskReplace) {
		return userKept, nil
	}
	_, err := a.SetPassword(e.ctx, &adminpb.SetPasswordRequest{
		Address:  u.address,
		Password: u.clear,
		Verifier: u.encodeVerifier(),
	})
	if err != nil {
		return 0, err
	}
	return userReplaced, nil
}

// readHash reads a hashed password.
func readHash(e *env, file string) (string, error) {
	field, err := readSecret(e, file, "")
	if err != nil {
		return "", err
	}
	check, err := passwd.ParseDovecot(string(field), "")
	if err != nil {
		return "", exit.With(exit.Data, err)
	}
	return check.Encode(), nil
}
