package userpage

import (
	"net/http"
	"strings"

	"altmail.se/altmail/frontend/message/brand"
)

// StylePath is where the pages expect ServeStyle.
const StylePath = Path + "style.css"

// ClientSettings are what a user enters in a mail program.
type ClientSettings struct {
	Host     string
	Services []Service
	// HasProfile means that there is a profile for Apple's devices.
	HasProfile bool
}

// Service is one way for a mail program to connect.
type Service struct {
	Purpose, Security string
	Port              int
}

// FrontPage is the public page with the settings of mail programs. It is also served by plain
// HTTP, and while the user's page is off.
type FrontPage struct {
	Brand                     brand.Provider
	Settings                  ClientSettings
	LinksAccount, LinksSignUp bool
}

// frontView gives the templates a FrontPage in the place of a request.
type frontView struct {
	*request
	FrontPage
}

// DescribeBrand returns the provider's name and links.
func (v frontView) DescribeBrand() brand.Provider { return v.Brand }

// FormatHTML returns the whole document.
func (f FrontPage) FormatHTML() (string, error) {
	q := &request{Page: &page{Title: "Mail settings for " + f.Brand.Name}, Data: f.Settings}
	var b strings.Builder
	err := executeTemplate(&b, "front", frontView{q, f})
	return b.String(), err
}

// ServeStyle answers with the style sheet of all pages.
func ServeStyle(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Cache-Control", "max-age=3600")
	http.ServeFileFS(w, r, files, "style.css")
}

func loadClientSettings(q *request) (any, error) { return q.DescribeClientSettings(), nil }
