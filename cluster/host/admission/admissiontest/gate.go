// Package admissiontest makes gates for the tests of protocols.
package admissiontest

import (
	"log/slog"

	"altmail.se/altmail/cluster/host/admission"
)

// NewGate returns a gate for so many connections in all, and so many strangers of one address.
func NewGate(connections, perAddress int) *admission.Gate {
	limits := admission.Limits{Connections: connections, Strangers: 4 * connections, PerAddress: perAddress}
	return admission.New(admission.Config{
		Limits: func() admission.Limits { return limits },
		Log:    slog.New(slog.DiscardHandler),
	})
}
