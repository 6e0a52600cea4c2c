package smtp

import (
	"strings"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/sieve/userscript"
)

// TestOwnScriptDuringVacation checks that the vacation reply does not make the user's script fail.
func TestOwnScriptDuringVacation(t *testing.T) {
	for name, c := range map[string]struct {
		script, answer string
		kept           uint32
		replies        int
		reply          string
	}{
		"keep":     {`keep;`, "250", 1, 1, "from the page"},
		"reject":   {`require "reject"; reject "no"; stop;`, "550", 0, 0, ""},
		"ereject":  {`require "ereject"; ereject "no";`, "550", 0, 0, ""},
		"vacation": {`require "vacation"; vacation "from the script"; discard;`, "250", 0, 1, "from the script"},
		// The user's own actions still exclude each other, so the message is kept.
		"both": {`require ["reject", "vacation"]; vacation "away"; reject "no";`, "250", 2, 0, ""},
	} {
		t.Run(name, func(t *testing.T) {
			p, ctx := newProvider(t), t.Context()
			p.sieve = p.newSieve(p.s.Lookup)
			testkit.NoError(t, p.s.Commit.PutScript(ctx, p.bo, "main", []byte(c.script)))
			testkit.NoError(t, p.s.Commit.ActivateScript(ctx, p.bo, "main"))
			testkit.NoError(t, userscript.SetVacation(ctx, p.s.Commit, p.bo, userscript.Vacation{On: true, Text: "from the page"}))
			p.connect(MX).talk(dialogue("<a@x.example>", "<bo@here.example>", `From: a@x.example\nTo: bo@here.example`, c.answer))
			p.inbox(p.bo, c.kept)
			_, texts := p.queue(c.replies)
			if c.replies > 0 && !strings.Contains(texts[0], c.reply) {
				t.Errorf("the reply is %q", texts[0])
			}
		})
	}
}
