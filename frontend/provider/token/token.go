// Package token keeps the tokens with which other programs, such as a billing system, call the
// admin API over HTTPS. The cluster stores only their hashes.
package token

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"errors"
	"regexp"
	"slices"
	"strings"
	"time"

	"altmail.se/altmail/frontend/domain"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// These are the scopes of a token. They are frozen.
const (
	Read     = "read"     // list and show accounts, plans and domains
	Accounts = "accounts" // add, change and close accounts; it opens no existing mailbox
	Reset    = "reset"    // make password links, and so take over a mailbox
	Erase    = "erase"    // with Accounts: erase without the time to undo
)

// Scopes lists all scopes.
var Scopes = []string{Read, Accounts, Reset, Erase}

const (
	// recordName names the cluster's record that lists the tokens. Frozen, as is its JSON.
	recordName = "api/tokens"
	maxTokens  = 100
	maxDomains = 20 // of one token
	// prefix lets a scanner for leaked secrets find a token.
	prefix = "altmail_"
)

// ErrUnknown means that a token was never valid, has expired or was revoked.
var ErrUnknown = errors.New("the token is unknown, expired or revoked")

// Token describes a token.
type Token struct {
	Name   string   `json:"name"`
	Hash   []byte   `json:"hash"` // SHA-256
	Scopes []string `json:"scopes"`
	// Domains are those in which it gives out addresses. Without any, it uses the provider's.
	Domains []string  `json:"domains,omitempty"`
	Created time.Time `json:"created"`
	Expires time.Time `json:"expires,omitzero"` // zero if it never expires
}

// ID names the token in the records of what it has made. Unlike its name, it is never used again.
func (t Token) ID() string { return hex.EncodeToString(t.Hash[:8]) }

func (t Token) isValid(now time.Time) bool { return t.Expires.IsZero() || now.Before(t.Expires) }

// Table holds the tokens of a cluster. Its methods read linearizably.
type Table struct {
	Lookup *lookup.Reader
	Commit *commit.Writer
}

var validName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$`)

// Add creates a token that expires after ttl, or never for 0, and returns its secret. See Token
// for domains. Errors are mailstore.ErrBadName, ErrExists and ErrLimit.
func (t Table) Add(
	ctx context.Context, name string, scopes []string, ttl time.Duration, domains ...string,
) (secret string, token Token, err error) {
	if !validName.MatchString(name) {
		return "", token, mailstore.NewError(mailstore.ErrBadName,
			"a token's name has 1 to 64 letters, digits, dots, hyphens and underscores")
	}
	isUnknown := func(scope string) bool { return !slices.Contains(Scopes, scope) }
	if len(scopes) == 0 || slices.ContainsFunc(scopes, isUnknown) {
		return "", token, mailstore.NewError(mailstore.ErrBadName,
			"a token has one or more of the scopes %s", strings.Join(Scopes, ", "))
	}
	secret = prefix + strings.ToLower(rand.Text())
	hash := sha256.Sum256([]byte(secret))
	token = Token{
		Name:    name,
		Hash:    hash[:],
		Scopes:  slices.Compact(slices.Sorted(slices.Values(scopes))),
		Created: t.Lookup.ClusterTime().UTC().Truncate(time.Second),
	}
	token.Domains, err = t.cleanDomains(ctx, domains, scopes)
	if err != nil {
		return "", Token{}, err
	}
	if ttl > 0 {
		token.Expires = token.Created.Add(ttl)
	}
	return secret, token, commit.ChangeRecord(ctx, t.Commit, recordName, func(all *[]Token) error {
		switch {
		case slices.ContainsFunc(*all, func(t Token) bool { return t.Name == name }):
			return mailstore.NewError(mailstore.ErrExists,
				"there is already a token named %[1]s; choose another name, or run altmail token remove %[1]s", name)
		case len(*all) >= maxTokens:
			return mailstore.NewError(mailstore.ErrLimit,
				"a cluster has at most %d tokens; see altmail token remove", maxTokens)
		}
		*all = append(*all, token)
		return nil
	})
}

// cleanDomains returns the canonical names of a new token's domains, which the cluster must have.
func (t Table) cleanDomains(ctx context.Context, names, scopes []string) (domains []string, err error) {
	if len(names) > maxDomains || (len(names) > 0 && !slices.Contains(scopes, Accounts)) {
		return nil, mailstore.NewError(mailstore.ErrBadName,
			"only a token with the scope %s has domains, and at most %d", Accounts, maxDomains)
	}
	for _, name := range names {
		clean, err := domain.CleanName(name)
		if err != nil {
			return nil, err
		}
		known, err := t.Lookup.HasDomain(ctx, clean)
		if err != nil {
			return nil, err
		}
		if !known {
			return nil, mailstore.NewError(mailstore.ErrBadName,
				"%s is not a domain of this cluster; see altmail domain list", clean)
		}
		domains = append(domains, clean)
	}
	return domains, nil
}

// Revoke removes a token at all nodes, and reports whether there was one.
func (t Table) Revoke(ctx context.Context, name string) (found bool, err error) {
	err = commit.ChangeRecord(ctx, t.Commit, recordName, func(all *[]Token) error {
		before := len(*all)
		*all = slices.DeleteFunc(*all, func(t Token) bool { return t.Name == name })
		found = len(*all) < before
		return nil
	})
	return found, err
}

// List returns all tokens, oldest first.
func (t Table) List(ctx context.Context) ([]Token, error) {
	if err := t.Lookup.SyncDirectory(ctx); err != nil {
		return nil, err
	}
	return lookup.ReadRecord[[]Token](t.Lookup, recordName)
}

// IsValid reports whether the token with an ID is neither revoked nor expired.
func (t Table) IsValid(ctx context.Context, id string) (bool, error) {
	all, err := t.List(ctx)
	if err != nil {
		return false, err
	}
	return slices.ContainsFunc(all, func(token Token) bool { return token.ID() == id && token.isValid(t.Lookup.ClusterTime()) }), nil
}

// Find returns the token of a secret, or ErrUnknown. While logins are closed it returns
// mailstore.ErrLoginsClosed, because the restore may have brought back a revoked token (H27).
func (t Table) Find(ctx context.Context, secret string) (Token, error) {
	if !strings.HasPrefix(secret, prefix) {
		return Token{}, ErrUnknown
	}
	all, err := t.List(ctx)
	if err != nil {
		return Token{}, err
	}
	if err := t.Lookup.CheckLoginsOpen(); err != nil {
		return Token{}, err
	}
	hash := sha256.Sum256([]byte(secret))
	for _, token := range all {
		if subtle.ConstantTimeCompare(token.Hash, hash[:]) == 1 && token.isValid(t.Lookup.ClusterTime()) {
			return token, nil
		}
	}
	return Token{}, ErrUnknown
}
