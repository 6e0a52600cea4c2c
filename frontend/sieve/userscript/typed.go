package userscript

// This file turns what a user types into the filter form into what the user means.

import (
	"regexp"
	"slices"
	"strings"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/lookup"
)

var (
	// namedAddress matches a name and an address, as a mail program shows them.
	namedAddress = regexp.MustCompile(`^(?:"[^"]*"\s*|[^<>@]*)<([^<>]+)>$`)
	// addressList matches several addresses or domains, but not a name such as "Ek, Bo".
	addressList = regexp.MustCompile(`@.*@|\.\pL{2,}[,; ]+\S+\.\pL{2,}`)
)

// cleanAddressText returns the part of a typed sender, recipient or list that a header field contains
// however it is written. It returns mailstore.ErrBadName for a text that would not match.
func cleanAddressText(text string) (string, error) {
	text = strings.Trim(text, " ,;")
	if match := namedAddress.FindStringSubmatch(text); match != nil {
		text = match[1]
	}
	text = strings.Trim(text, `*" `)
	if addressList.MatchString(text) {
		return "", mailstore.NewError(mailstore.ErrBadName, "add one filter for each address or domain")
	}
	if text == "" || strings.Contains(text, "*") {
		return "", mailstore.NewError(mailstore.ErrBadName, "give a part of the address, such as @example.net; * is no wildcard")
	}
	return text, nil
}

// encodeDomain returns a text that ends in an international domain with that in ASCII, and "" for any other.
func encodeDomain(text string) string {
	_, domain, _ := address.Cut(text)
	domain = strings.TrimPrefix(domain, ".")
	ascii, err := address.CleanDomain(domain)
	if err != nil || !strings.Contains(ascii, "xn--") || strings.EqualFold(ascii, domain) {
		return ""
	}
	return strings.TrimSuffix(text, domain) + ascii
}

// cleanFolder is lookup.CleanName, and also spells each missing level like a folder that differs only in case.
func cleanFolder(a *lookup.Account, name string) (string, error) {
	name, err := lookup.CleanName(name)
	if err != nil {
		return "", err
	}
	boxes, _, err := a.Mailboxes()
	if err != nil {
		return "", err
	}
	var names []string
	for _, box := range boxes {
		names = append(names, box.Name)
	}
	path := ""
	for level := range strings.SplitSeq(name, "/") {
		path += level
		i := slices.IndexFunc(names, func(n string) bool { return strings.EqualFold(n, path) })
		if i >= 0 && !slices.Contains(names, path) {
			path = names[i]
		}
		path += "/"
	}
	return strings.TrimSuffix(path, "/"), nil
}
