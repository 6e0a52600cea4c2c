package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"filippo.io/age"
	"filippo.io/age/armor"

	"altmail.se/altmail/cmd/altmail/exit"
)

const (
	// maxInput is how many bytes readInput reads at most.
	maxInput = 64 << 10
	// identityPrefix begins every age identity, and cannot occur in the rest of one.
	identityPrefix = "AGE-SECRET-KEY-"
)

// identityFlag selects the identity that opens data sealed to age recipients.
type identityFlag struct {
	Identity string `help:"File with the age identity of a recipient; - is standard input." placeholder:"FILE" type:"path"`
}

// readIdentities reads the age identities.
func (c *identityFlag) readIdentities(e *env) ([]age.Identity, error) {
	if c.Identity == "" {
		return nil, exit.Errorf(exit.Usage, "--identity is needed")
	}
	text, err := readInput(e, c.Identity)
	if err != nil {
		return nil, err
	}
	defer clear(text)
	ids, err := parseIdentities(text)
	if err != nil {
		return nil, exit.Errorf(exit.Data, "not an age identity: %w", err)
	}
	return ids, nil
}

// parseIdentities parses an identity file that may have been typed from paper, so it ignores case, spaces
// and line breaks. Its errors do not quote the text, unlike those of package age.
func parseIdentities(text []byte) ([]age.Identity, error) {
	if bytes.HasPrefix(text, []byte("age-encryption.org/")) || bytes.Contains(text, []byte(armor.Header)) {
		return nil, errors.New("the file is encrypted; pipe the output of age --decrypt FILE into --identity -")
	}
	typed := strings.ToUpper(removeCommentsAndSpaces(text))
	if strings.HasPrefix(typed, "AGE1") {
		return nil, errors.New("this is a public key; the identity begins with " + identityPrefix)
	}
	keys, isIdentity := strings.CutPrefix(typed, identityPrefix)
	if !isIdentity {
		return nil, errors.New("an identity begins with " + identityPrefix)
	}
	var ids []age.Identity
	for i, key := range strings.Split(keys, identityPrefix) {
		parsed, err := age.ParseIdentities(strings.NewReader(identityPrefix + key))
		if err != nil {
			return nil, fmt.Errorf("key %d has a typing error. It has %d characters; a usual key has 74, "+
				"and no 1, B, I or O after %s1", i+1, len(identityPrefix+key), identityPrefix)
		}
		ids = append(ids, parsed...)
	}
	return ids, nil
}

// removeCommentsAndSpaces joins the lines that do not begin with #, without white space and without a
// byte order mark.
func removeCommentsAndSpaces(text []byte) string {
	var words [][]byte
	for line := range bytes.Lines(bytes.TrimPrefix(text, []byte("\ufeff"))) {
		if !bytes.HasPrefix(bytes.TrimSpace(line), []byte("#")) {
			words = append(words, bytes.Fields(line)...)
		}
	}
	return string(bytes.Join(words, nil))
}

// readInput reads a small file, or standard input for -. An interrupt ends the wait for input.
func readInput(e *env, name string) ([]byte, error) {
	r := e.stdin
	if name != "-" {
		f, err := os.Open(name)
		if err != nil {
			return nil, exit.With(exit.Usage, err)
		}
		defer f.Close()
		r = f
	}
	var text []byte
	done := make(chan error, 1)
	go func() {
		var err error
		text, err = io.ReadAll(io.LimitReader(r, maxInput))
		done <- err
	}()
	select {
	case err := <-done:
		return text, exit.With(exit.Usage, err)
	case <-e.ctx.Done():
		return nil, exit.Errorf(exit.TryAgain, "wait for the identity: %w", e.ctx.Err())
	}
}
