package provision_test

import (
	"context"
	"testing"
	"time"

	"altmail.se/altmail/frontend/provider/provision/provisiontest"
)

const (
	day  = 24 * time.Hour
	anna = "anna@example.org"
	bo   = "bo@example.org"
)

type shop struct {
	*provisiontest.Shop
	ctx context.Context
}

func newShop(t *testing.T) *shop { return &shop{Shop: provisiontest.NewShop(t), ctx: t.Context()} }

func dropValue[T any](_ T, err error) error { return err }
