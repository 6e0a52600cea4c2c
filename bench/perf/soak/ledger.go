package soak

import "fmt"

// ledger lists the messages that a mailbox may have, by name. The value is true if the mailbox must
// have the message, and false after an operation with an unknown outcome.
type ledger map[string]bool

// compareNames returns an error unless a mailbox with these messages agrees with the ledger.
func (l ledger) compareNames(names []string) error {
	seen := map[string]bool{}
	for _, name := range names {
		if _, isAllowed := l[name]; !isAllowed {
			return fmt.Errorf("the message %q was expunged or never sent", name)
		}
		if seen[name] {
			return fmt.Errorf("the message %q was stored twice", name)
		}
		seen[name] = true
	}
	for name, isRequired := range l {
		if isRequired && !seen[name] {
			return fmt.Errorf("the acknowledged message %q is lost", name)
		}
	}
	return nil
}
