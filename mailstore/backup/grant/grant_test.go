package grant

import (
	"errors"
	"testing"

	"filippo.io/age"

	"altmail.se/altmail/cluster/testkit"
)

func TestRecipientsMustWorkTogether(t *testing.T) {
	x, xerr := age.GenerateX25519Identity()
	h, herr := age.GenerateHybridIdentity()
	testkit.NoError(t, errors.Join(xerr, herr))
	classic, hybrid := x.Recipient().String(), h.Recipient().String()
	for _, r := range []string{classic, hybrid} {
		if _, err := Recipients([]string{r, r}); err != nil {
			t.Error(err)
		}
	}
	if _, err := Recipients([]string{classic, hybrid}); !errors.Is(err, ErrRecipients) {
		t.Errorf("classic and post-quantum recipients together: %v", err)
	}
}
