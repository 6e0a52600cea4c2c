package lookup

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"testing"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/crypto/seal"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/body"
)

func TestOnlyAnIntactCopyProvesDamage(t *testing.T) {
	b := Body{ref: cluster.BodyRef{ID: sha256.Sum256([]byte("intact"))}}
	for stored, isFinal := range map[string]bool{"intact": true, "altered": false} {
		err := b.classifyFailure(body.InMemory([]byte(stored)), seal.ErrDamaged)
		if errors.Is(err, mailstore.ErrDamaged) != isFinal || errors.Is(err, cluster.ErrNotHere) == isFinal {
			t.Errorf("%s copy: %v", stored, err)
		}
	}
}

func TestClosedConnectionDoesNotEndMessage(t *testing.T) {
	err := mapOpenError(fmt.Errorf("%w: %w", cluster.ErrNotHere, io.EOF))
	if errors.Is(err, io.EOF) || !errors.Is(err, cluster.ErrNotHere) {
		t.Errorf("got %v", err)
	}
}
