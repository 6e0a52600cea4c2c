package userpage

import (
	"fmt"
	"net/http"
	"regexp"
	"testing"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/frontend/provider/provision/provisiontest"
	"altmail.se/altmail/mailstore/lookup"
)

func TestOwnDomain(t *testing.T) {
	const firm = "xn--rv-via.example"
	s := newSite(t)
	dns := provisiontest.PublishProvider(t, s.rules.Domains)
	b := s.logIn(anna).get("domains").want(200, "does not include own domains")
	b.post("domains/add", "domain", firm).want(422, "does not include own domains")
	testkit.Must(s.rules.Plans.SetPlan(s.Context(), "plus", func(p *lookup.Plan) { p.Domains = 1 }))
	testkit.Must(s.rules.Terms.SetTerms(s.Context(), anna, provision.TermsChange{Plan: "plus"}))

	b.post("domains/add", "domain", "Räv.example").want(200, "Not verified yet")
	b.post("domains/check", "name", firm).want(200, "could not verify")
	b.post("domains/add-address", "name", firm, "local", "anna").want(422, "not verified as yours")
	proof := regexp.MustCompile(lookup.ProofPrefix + `\w+`).FindString(b.body)
	dns.Add(fmt.Sprintf("%s. TXT %q\n%[1]s. TXT \"v=spf1 <script>\"", firm, proof))
	b.post("domains/check", "name", firm).want(200, "Records still to add or repair: 6")
	b.post("domains/add-address", "name", firm, "local", "Anna@räv.example").want(200, "once the MX record is right")
	b.post("domains/add-address", "name", firm, "local", "*").want(200, "Turn the catch-all off")

	other := s.logIn(bo)
	other.get("domains?name="+firm).want(200, "does not include own domains")
	other.post("domains/check", "name", firm).want(422, "has not added")
	other.post("domains/add-address", "name", firm, "local", "bo").want(422, "not verified as yours")
	other.post("domains/remove-address", "name", firm, "address", "anna@"+firm).want(422, "not one of your")
	other.post("domains/remove", "name", firm, "password", password)

	for i := 2; i < provision.MaxDomainAddresses; i++ {
		testkit.NoError(t, s.rules.Addresses.AddDomainAddress(s.Context(), s.open(anna).ID(), fmt.Sprintf("name%d@%s", i, firm)))
	}
	b.post("domains/add-address", "name", firm, "local", "more").want(422, "at most 100").want(422, "Show more")
	b.post("domains/remove-address", "name", firm, "address", "*@"+firm).want(200, "The catch-all is off")
	b.post("domains/remove", "name", firm, "password", "wrong").want(403, "anna@"+firm)
	b.post("domains/remove", "name", firm, "password", password).want(200, "Add a domain")

	for range requestBurst / 2 {
		if other.post("domains/check", "name", firm).status == http.StatusTooManyRequests {
			return
		}
	}
	t.Error("a check costs no more than another request")
}
