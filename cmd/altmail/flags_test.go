package main

import (
	"io"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/alecthomas/kong"

	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cmd/altmail/exit"
)

// TestIgnoredFlagsAreRefused checks that a command line fails if a part of it would have no
// effect (H26).
func TestIgnoredFlagsAreRefused(t *testing.T) {
	const restore = "backup restore --repo none --identity none "
	const load = "account import a@example.org "
	for _, c := range []struct{ args, want string }{
		{"account export a@example.org --out none --metadata-only --format mbox", "cannot be used with --format"},
		{"account export a@example.org --out none --since=", "is not a day"},
		{"account export a@example.org --out none --until 36h", "whole days"},
		{"account set a@example.org", "at least one"},
		{"account set a@example.org --mask=", "--mask needs"},
		{"account set a@example.org --mask none,MOVE", "--mask needs"},
		{"key rotate --no-wait --timeout 1m", "--no-wait cannot be used with --timeout"},
		{"cluster evict n2 --no-wait", "--no-wait needs --stolen"},
		{"check --erased --bodies", "--bodies cannot be used with --erased"},
		{restore + "--account a@example.org --open", "--open cannot be used with --account"},
		{restore + "--password-file none", "--password-file needs --account"},
		{restore + "--account a@example.org --mailbox INBOX --uid 0", "--uid must be above 0"},
		{restore + "--account=", "--account must not be empty"},
		{restore + "--ca=", "--ca must not be empty"},
		{restore + "--accept-risk lose-mail", "must be one of"},
		{"backup list --repo host/bucket --repo-keys none", "--repo-keys is for a bucket"},
		{"backup prune --repo none --keep-daily=-1 --keep-weekly 1", "must not be negative"},
		{"bucket set --after 1d --accept-risk missing-objects", "--accept-risk needs --address"},
		{"queue delete --all --domain example.org", "--all selects the whole queue"},
		{"queue list --all 5f3c9a01b2c4", "--all selects the whole queue"},
		{"queue delete --account= --domain example.org", "--account must not be empty"},
		{"account broadcast --subject News --plan=", "--plan must not be empty"},
		{load + "--maildir none --mailbox Old", "--mailbox needs --mbox"},
		{load + "--maildir none --user b", "--user needs --imap or --pop3"},
		{load + "--maildir none --password-file none", "--password-file needs --imap or --pop3"},
		{load + "--maildir none --oauth2", "--oauth2 needs --imap"},
		{load + "--maildir none --check --follow", "--follow cannot be used with --check"},
		{load + "--maildir none --accept-risk mix", "must be one of"},
		{load + "--imap localhost:143 --tls none --ca-file none", "--ca-file cannot be used with --tls none"},
		{load + "--sieve none --include Sent", "--include needs"},
		{load + "--sieve none --pop3 localhost:995", "--pop3 needs"},
		{load + "--abandon --sieve none", "--abandon cannot be used with --sieve"},
		{"cluster evict n2 --timeout 1m", "--timeout needs --stolen"},
		{"cluster add-group 0", "must be above 0"},
		{"cluster add-group --timeout 0", "--timeout must be above 0"},
		{"cluster recover --dry-run --open", "--dry-run cannot be used with --open"},
		{"cluster recover --dry-run --json --compare none", "omit --compare or --json"},
		{"cluster skip x --dry-run --accept-risk absent-node", "--accept-risk needs --confirmed"},
		{"key source file --recipients-file none", "recipients are only for peers"},
		{"token add billing --scope read --ttl 0s", "--ttl must be above 0"},
		{"route set example.org --tls-optional --ttl 0s", "--ttl must be above 0"},
		{"plan set basic --recipients 0", "or the word default"},
		{"setup --join --password-file none", "--password-file cannot be used with --join"},
		{"setup --file-only --contact a@example.org", "--file-only cannot be used with --contact"},
		{"domain dns --check --no-soa", "--no-soa cannot be used with --check"},
		{"demo --check --json", "--json cannot be used with --check"},
	} {
		var said strings.Builder
		code := run(t.Context(), strings.Fields(c.args), strings.NewReader(""), io.Discard, &said)
		if code != exit.Usage || !strings.Contains(said.String(), c.want) {
			t.Errorf("%s: exit code %d, %s", c.args, code, &said)
		}
	}
}

// TestFlagTags checks that tags name flags of the same command, that each --accept-risk
// lists its words, and that durations have one type.
func TestFlagTags(t *testing.T) {
	for _, verb := range kong.Must(&cli{}).Model.Leaves(true) {
		for _, f := range verb.Flags {
			if typ := f.Target.Type(); typ == reflect.TypeFor[time.Duration]() || typ == reflect.TypeFor[*time.Duration]() {
				t.Errorf("%s: --%s must be a config.Duration", verb.Path(), f.Name)
			}
			if f.Name == "accept-risk" && f.Enum == "" {
				t.Errorf("%s: --accept-risk has no enum tag", verb.Path())
			}
			for _, name := range slices.Concat(listNamedFlags(f, "needs"), listNamedFlags(f, "excludes")) {
				if !slices.ContainsFunc(verb.Flags, func(other *kong.Flag) bool { return other.Name == name }) {
					t.Errorf("%s: --%s refers to the unknown flag --%s", verb.Path(), f.Name, name)
				}
			}
		}
	}
}

func TestResumedRecoverNeedsSameFlags(t *testing.T) {
	for _, first := range []bool{false, true} {
		for _, second := range []bool{false, true} {
			err := (&clusterRecoverCmd{Open: second}).checkResumption(&member.Refounded{OpensLogins: first})
			if (err == nil) != (first == second) {
				t.Errorf("--open=%v, then --open=%v: %v", first, second, err)
			}
		}
	}
}
