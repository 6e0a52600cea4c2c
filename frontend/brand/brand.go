// Package brand holds the provider's name and links, and formats them for users.
package brand

// DefaultName is the name of a provider that has set neither a name nor a domain.
const DefaultName = "altmail"

// Provider is the provider as users see it. The values come from the settings, which are checked:
// each is one short line of printable characters, and the links are ASCII. A link may be empty.
type Provider struct {
	// Name is provider.name, or else provider.domain, or else DefaultName.
	Name string
	// SupportURL is an https or mailto URL. The other links are https URLs.
	SupportURL string
	TermsURL   string
	PrivacyURL string
	// PaymentURL is where a user pays or manages a subscription.
	PaymentURL string
}
