package provision

// This file decides which addresses a reader may take for the provider's own.

import (
	"slices"
	"strings"
	"unicode"

	"golang.org/x/net/idna"

	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/lookup"
)

// serviceWords are the usual names of a provider's support and billing. Unlike reservedNames, they are
// free in a customer's own domain.
var serviceWords = foldSpellings(slices.Concat(reservedNames, strings.Fields(
	// English.
	"help helpdesk helpcenter helpcentre servicedesk service customerservice customercare contact invoice invoices "+
		"invoicing payment payments accounts accounting subscription subscriptions refund refunds receipt receipts privacy "+
		"staff mailteam accountteam password passwords verify verification notification notifications "+
		// Swedish.
		"hjälp kundtjänst kundtjänsten kundservice kundstöd kundcenter kundvård stöd supporten kontakt felanmälan "+
		"faktura fakturor fakturering betalning betalningar ekonomi räkning kvitto påminnelse inkasso abonnemang "+
		"prenumeration säkerhet efaktura fakturan reskontra betalningspåminnelse driftinfo driftstatus lösenord "+
		// Norwegian.
		"hjelp kundeservice kundestøtte kundesenter kundetjeneste brukerstøtte brukarstøtte støtte fakturaer betaling "+
		"betalinger regning regninger regnskap økonomi kvittering purring abonnement sikkerhet kundesenteret kundeservicen passord "+
		// Danish, where it differs.
		"hjælp kundecenter regnskab bogholderi opkrævning rykker sikkerhed adgangskode "+
		// Finnish.
		"tuki apu apua ohje asiakaspalvelu aspa asiakastuki käyttäjätuki tukipalvelu neuvonta ylläpito lasku laskut "+
		"laskutus maksu maksut kuitti tilaus tilaukset tietoturva verkkolasku salasana "+
		// Icelandic.
		"hjálp aðstoð stuðningur þjónusta þjónustuver þjónustuborð notendaþjónusta reikningur reikningar greiðsla "+
		"greiðslur innheimta bókhald áskrift öryggi lykilorð")))

// fillerWords are free by themselves, but do not make another name of the provider's name or of a
// service word, as in support-team.
var fillerWords = foldSpellings(strings.Fields(
	"team official the tech technical teknisk it account konto customer kund kunde mail email post epost posti " +
		"desk center centre dept department reset frågor avdelning avdelningen avdeling afdeling tekninen palvelu"))

// suffixWords are legal forms, top-level domains and countries. They are filler words only after the
// provider's name, because Åsa Berg is not Berg ASA.
var suffixWords = foldSpellings(strings.Fields(
	"ab as asa aps oy oyj ehf hf ltd inc llc gmbh com net org eu nu se no dk fi is sverige norge danmark suomi ísland"))

// givenNames are the service words that are free beside any unknown word.
var givenNames = foldSpellings(strings.Fields("apu aspa"))

// personalEndings are the service words that are free at the end of a name: surnames, as in
// anna.billing, and what people add to their own name, as in anna.news.
var personalEndings = foldSpellings(strings.Fields(
	"billing root sales service staff rykker lasku kuitti info news contact kontakt marketing www usenet"))

// transliterations are the usual ways to write Nordic letters in ASCII, beside that of lookup.FoldName.
var transliterations = []*strings.Replacer{
	strings.NewReplacer("þ", "th"),
	strings.NewReplacer("þ", "th", "å", "aa", "ä", "ae", "ö", "oe", "ø", "oe", "ü", "ue"),
	strings.NewReplacer("þ", "t", "æ", "a"),
}

// foldSpellings returns the skeletons of the spellings of some words in lower case.
func foldSpellings(words []string) map[string]bool {
	skeletons := map[string]bool{}
	for _, word := range words {
		for _, t := range transliterations {
			skeletons[lookup.FoldName(t.Replace(word))] = true
		}
	}
	return skeletons
}

// providerNames holds the names that the settings reserve. All keys are skeletons.
type providerNames struct {
	domains   []string        // see listPublicDomains
	brand     map[string]bool // the provider's name and its domains
	listed    map[string]bool // Policy.Reserved
	published []string        // the addresses in the settings
}

// readProviderNames returns the names that this node's current settings reserve.
func (s *Addresses) readProviderNames() (providerNames, error) {
	domains, err := s.listPublicDomains()
	if err != nil {
		return providerNames{}, err
	}
	policy := s.Settings.ReadPolicy()
	brand := listNameForms(policy.Provider.Name)
	for _, domain := range domains {
		organization := address.FindOrganization(domain)
		label, _, _ := strings.Cut(organization, ".")
		brand = append(brand, domain, organization, label, decodeLabel(label))
	}
	names := providerNames{
		domains:   domains,
		brand:     foldSpellings(brand),
		listed:    map[string]bool{},
		published: []string{policy.Contact, policy.RelayUser},
	}
	for _, name := range policy.Reserved {
		names.listed[lookup.FoldName(name)] = true
	}
	if support, ok := strings.CutPrefix(policy.Provider.SupportURL, "mailto:"); ok {
		names.published = append(names.published, support)
	}
	return names, nil
}

// decodeLabel returns a domain's label as users see it.
func decodeLabel(label string) string {
	decoded, err := idna.ToUnicode(label)
	if err != nil {
		return label // mail programs then show it as it is
	}
	return decoded
}

// minShortName is the fewest bytes that the first words of the provider's name need to stand for it.
const minShortName = 3

// splitWords splits a text at each character that is in none of some classes.
func splitWords(text string, classes ...*unicode.RangeTable) []string {
	return strings.FieldsFunc(text, func(r rune) bool { return !unicode.In(r, classes...) })
}

// listNameForms returns a name such as "Fjord Hosting A/S" in one word, with and without its filler
// words, and its beginnings, such as fjord.
func listNameForms(name string) []string {
	name = strings.ReplaceAll(strings.ToLower(name), "/", "")
	words := splitWords(name, unicode.L, unicode.M, unicode.N)
	var forms []string
	for len(words) > 0 {
		forms = append(forms, strings.Join(words, ""))
		switch last := len(words) - 1; {
		case fillerWords[lookup.FoldName(words[last])], suffixWords[lookup.FoldName(words[last])]:
			words = words[:last]
		case fillerWords[lookup.FoldName(words[0])]:
			words = words[1:]
		case len(strings.Join(words[:last], "")) >= minShortName:
			words = words[:last]
		default:
			return forms
		}
	}
	return forms
}

// isPublished reports whether an address is one of those in the settings, gets the mail of one as its
// subaddress, or looks like one. The public domains count as one.
func (n providerNames) isPublished(addr string) bool {
	local, _, _ := address.Split(addr)
	domain := address.FindDomain(addr)
	return slices.ContainsFunc(n.published, func(published string) bool {
		name, _, isAddress := address.Split(published)
		if !isAddress || lookup.FoldName(name) != lookup.FoldName(local) {
			return false
		}
		other := address.FindDomain(published)
		return other == domain || (slices.Contains(n.domains, other) && slices.Contains(n.domains, domain))
	})
}

// includesAddress reports whether a reader may take an address for the provider's.
func (n providerNames) includesAddress(addr string) bool {
	if n.isPublished(addr) {
		return true
	}
	if !slices.Contains(n.domains, address.FindDomain(addr)) {
		return false
	}
	local, _, _ := address.Split(addr)
	skeleton := lookup.FoldName(local)
	unnumbered := lookup.FoldName(strings.TrimRight(local, "0123456789"))
	if n.listed[skeleton] || n.isCompound(skeleton, compound{}) || n.isCompound(unnumbered, compound{}) {
		return true
	}
	// A digit may separate words, as in 24support, or stand for a letter, as in supp0rt.
	return n.hasServicePart(splitWords(local, unicode.L, unicode.M)) ||
		n.hasServicePart(splitWords(local, unicode.L, unicode.M, unicode.N))
}

// hasServicePart reports whether one of the parts of a name is a service word or a compound with one,
// and is unlikely to be a person's name. The provider's name is not enough, because it may be a surname.
func (n providerNames) hasServicePart(parts []string) bool {
	for i, part := range parts {
		word := lookup.FoldName(part)
		isEnding := i > 0 && i == len(parts)-1
		if givenNames[word] || (isEnding && personalEndings[word]) {
			continue
		}
		if n.isCompound(word, compound{needsService: true}) {
			return true
		}
	}
	return false
}

// maxWords bounds the words of a compound, and so the work of splitting it.
const maxWords = 5

// compound describes the words that isCompound has split off so far.
type compound struct {
	words                int
	hasBrand, hasService bool
	needsService         bool // the provider's name does not suffice
}

// isCompound reports whether a skeleton completes a compound of at most maxWords words, of which one is
// the provider's name or a service word, and the others may be filler words.
func (n providerNames) isCompound(skeleton string, before compound) bool {
	if skeleton == "" {
		return before.hasService || (before.hasBrand && !before.needsService)
	}
	if before.words == maxWords {
		return false
	}
	for end := 1; end <= len(skeleton); end++ {
		word := skeleton[:end]
		next := before
		next.words++
		switch {
		case serviceWords[word]:
			next.hasService = true
		case n.brand[word]:
			next.hasBrand = true
		case fillerWords[word], before.hasBrand && suffixWords[word]:
		default:
			continue
		}
		if n.isCompound(skeleton[end:], next) {
			return true
		}
	}
	return false
}
