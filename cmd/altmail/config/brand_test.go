package config

import (
	"strings"
	"testing"
)

func TestProviderName(t *testing.T) {
	for name, isValid := range map[string]bool{
		"":                            true,
		`Blåbär & <Söner> "AB"`:       true,
		strings.Repeat("x", 100):      true,
		strings.Repeat("å", 51):       false,
		"a\r\nBcc: evil@example.com":  false,
		"a\tb":                        false,
		"a\x00":                       false,
		"a\xff":                       false,
		"a\u2028b":                    false,
		"a\u202eb":                    false,
		" ":                           false,
		"=?utf-8?q?=0D=0ABcc:_evil?=": false,
	} {
		if err := (Provider{Name: name}).checkBrand(); (err == nil) != isValid {
			t.Errorf("%q: %v", name, err)
		}
	}
}

func TestProviderLinks(t *testing.T) {
	const web, support, none = "every link", "support", "no link"
	for url, validFor := range map[string]string{
		"":                    web,
		"https://example.net": web,
		"https://Example.net:8443/a%20b?c=d&e='f'#g": web,
		"https://[2001:db8::1]/":                     web,
		"mailto:help+mail@example.net":               support,

		"http://example.net":                    none,
		"javascript:alert(1)":                   none,
		"//example.net":                         none,
		"https:example.net":                     none,
		"https:///path":                         none,
		"https://:443/":                         none,
		"https://example.net@evil.example/":     none,
		`https://example.net\.evil.example/`:    none,
		"https://example.net/\r\n250 ok":        none,
		"https://example.net/\n":                none,
		"https://example.net/a b":               none,
		`https://example.net/"><script>`:        none,
		"https://example.net/?%zz":              none,
		"https://exämple.net/":                  none,
		"mailto:":                               none,
		"mailto:help":                           none,
		"mailto:a@example.net,b@example.net":    none,
		"mailto:a@example.net?bcc=b@example.nu": none,
		"mailto:a?bcc=b@example.net":            none,

		"https://example.net/" + strings.Repeat("x", maxLink): none,
	} {
		for key, p := range map[string]Provider{
			"support": {SupportURL: url},
			"terms":   {TermsURL: url},
			"privacy": {PrivacyURL: url},
			"payment": {PaymentURL: url},
		} {
			err := p.checkBrand()
			if (err == nil) != (validFor == web || validFor == key) {
				t.Errorf("%s %q: %v", key, url, err)
			}
			if err != nil && !strings.HasPrefix(err.Error(), "provider."+key+"_url: ") {
				t.Errorf("%s %q: the error names another setting: %v", key, url, err)
			}
		}
	}
}

func TestProviderNameFallsBack(t *testing.T) {
	for want, p := range map[string]Provider{
		"altmail":      {},
		"example.net":  {Domain: "example.net"},
		"Example Mail": {Domain: "example.net", Name: "Example Mail"},
	} {
		if got := p.DescribeBrand().Name; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// FuzzProviderLink checks that a valid link cannot end a line, a quoted string or an HTML attribute.
func FuzzProviderLink(f *testing.F) {
	f.Add("https://example.net/a?b=c")
	f.Add("mailto:help@example.net")
	f.Fuzz(func(t *testing.T, url string) {
		isUnsafe := func(r rune) bool { return r <= ' ' || r > '~' || strings.ContainsRune(`"<>\`, r) }
		if (Provider{SupportURL: url}).checkBrand() == nil && strings.ContainsFunc(url, isUnsafe) {
			t.Errorf("%q is accepted", url)
		}
	})
}
