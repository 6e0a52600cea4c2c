package userpage

// page is what GET shows at a path, and the forms on it.
type page struct {
	path     string // below Path
	Title    string
	template string
	public   bool // it needs no session
	hidden   bool // it is not in the menu
	heading  heading
	load     func(*request) (any, error)
	actions  []action
}

// heading is a section of the menu. Its pages are in the order of the variable pages.
type heading int

const (
	headingStart heading = iota
	headingIncoming
	headingFinding
	headingSecurity
	headingAccount
)

var headingTitles = [...]string{
	headingStart:    "Get started",
	headingIncoming: "Incoming mail",
	headingFinding:  "Missing mail",
	headingSecurity: "Security",
	headingAccount:  "Account",
}

// action is what POST does at a path.
type action struct {
	path    string
	run     func(*request) error
	confirm bool   // the form must have the user's password
	routes  bool   // it can send the account's mail elsewhere
	large   bool   // the form may have a script
	done    string // shown after a success
}

// URL returns the page's address.
func (p *page) URL() string { return Path + p.path }

func formatPattern(path string) string {
	if path == "" {
		return Path + "{$}"
	}
	return Path + path
}

// findNotice maps the query of a redirect to a text, so that no link can put words on the page.
func (p *page) findNotice(done string) string {
	for _, a := range p.actions {
		if a.path == done && done != "" {
			return a.done
		}
	}
	switch done {
	case "ended":
		return "Your login has ended."
	case "logout":
		return "You are logged out."
	case "paid": // Stripe's checkout leads here
		return "Thank you. Your account is ready as soon as the payment is confirmed."
	}
	return ""
}

const (
	changed         = "Your password is set. Enter it in your mail programs."
	changedAppsOnly = "Your password is set. Your mail programs need app passwords, so make one for each that lacks it."
	linkMailed      = "If that is the recovery address of this account, a link has been sent to it. Each link works for a day."
)

// pages has every route.
var pages = []*page{
	{path: "login", Title: "Log in", template: "login", public: true, actions: []action{
		{path: "login", run: logIn},
	}},
	{path: "recover", Title: "Forgotten password", template: "recover", public: true, actions: []action{
		{path: "recover", run: useRecoveryCode, done: changed},
		{path: "recover/mail", run: mailResetLink, done: linkMailed},
	}},
	{path: "reset/{token}", Title: "Choose your password", template: "reset", public: true, load: loadResetLink, actions: []action{
		{path: "reset/{token}", run: useResetLink, done: changed},
	}},
	{path: "confirm/{token}", Title: "Recovery address", template: "confirmation", public: true, load: loadConfirmation, actions: []action{
		{path: "confirm/{token}", run: confirmRecoveryAddress},
	}},
	{path: "link/{token}", Title: "Choose your password", template: "link", public: true, load: loadLink, actions: []action{
		{path: "link/{token}", run: useLink, done: changed},
	}},
	{path: resultPath, Title: "Your account", template: "result", public: true},

	{path: "", Title: "Overview", template: "overview", load: loadOverview, actions: []action{
		{path: "logout", run: logOut},
	}},
	{path: "programs", Title: "Mail programs", template: "programs", load: loadClientSettings},
	{path: "import", Title: "Bring my mail", template: "import", heading: headingStart, load: loadImport, actions: []action{
		{path: "import/start", run: startImport, confirm: true},
		{path: "import/cancel", run: cancelImport},
	}},
	{path: "aliases", Title: "Aliases", heading: headingIncoming, template: "aliases", load: loadAliases, actions: []action{
		{path: "aliases/add", run: addAlias, done: "The alias is added."},
		{path: "aliases/change", run: changeAlias, done: "The alias is saved."},
	}},
	{path: "domains", Title: "Own domains", heading: headingIncoming, template: "domains", load: loadDomains, actions: []action{
		{path: "domains/add", run: addDomain},
		{path: "domains/check", run: checkDomain},
		{path: "domains/add-address", run: addDomainAddress},
		{path: "domains/remove-address", run: removeDomainAddress},
		{path: "domains/remove", run: removeDomain, confirm: true, done: "The domain is removed."},
	}},
	{path: "vacation", Title: "Vacation", heading: headingIncoming, template: "vacation", load: loadVacation, actions: []action{
		{path: "vacation", run: saveVacation, routes: true, done: "The vacation reply is saved."},
	}},
	{path: "blocked", Title: "Blocked senders", heading: headingIncoming, template: "blocked", load: loadBlocked, actions: []action{
		{path: "blocked/add", run: blockSender, done: "The sender is blocked."},
		{path: "blocked/remove", run: unblockSender, done: "The sender is no longer blocked."},
	}},
	{path: "rules", Title: "Filters", heading: headingIncoming, template: "rules", load: loadRules, actions: []action{
		{path: "rules/add", run: addRule, confirm: true, routes: true, done: "The filter is added."},
		{path: "rules/remove", run: removeRule, routes: true, done: "The filter is removed."},
		{path: "rules/up", run: raiseRule, done: "The filter is moved up."},
		{path: "rules/on", run: enableRules, confirm: true, routes: true, done: "Your filters are on."},
	}},
	{path: "filter", Title: "Sieve script", heading: headingIncoming, template: "filter", load: loadFilter, actions: []action{
		{path: "filter", run: saveFilter, confirm: true, routes: true, large: true},
	}},
	{path: "filter.sieve", Title: "Sieve script", hidden: true, load: sendFilter},
	{path: "forwarding", Title: "Forwarding", heading: headingIncoming, template: "forwarding", load: loadAliases, actions: []action{
		{path: "forwarding", run: saveForward, confirm: true, routes: true, done: "The forwarding is saved."},
		{path: "forwarding/stop", run: stopForward, done: "The forwarding is stopped."},
	}},
	{path: "trace", Title: "Deliveries", heading: headingFinding, template: "trace", load: loadTrace},
	{path: "queue", Title: "Outgoing mail", heading: headingFinding, template: "queue", load: loadQueue},
	{path: "folders", Title: "Trash and Junk", heading: headingAccount, template: "folders", load: loadFolders, actions: []action{
		{path: "folders", run: saveFolders, confirm: true, done: "The settings are saved."},
	}},
	{path: "undelete", Title: "Undelete", heading: headingFinding, template: "undelete", load: loadDeleted, actions: []action{
		{path: "undelete", run: undeleteMail},
		{path: "undelete/purge", run: purgeDeleted, confirm: true, done: "The deleted mail is purged."},
	}},
	{path: "password", Title: "Password", heading: headingSecurity, template: "password", actions: []action{
		{path: "password", run: changePassword, confirm: true, done: changed},
		{path: "password/code", run: renewRecoveryCode, confirm: true, done: "Any earlier recovery code is void."},
	}},
	{path: "recovery", Title: "Recovery address", heading: headingSecurity, template: "recovery", load: loadRecovery, actions: []action{
		{path: "recovery", run: proposeRecoveryAddress, confirm: true, done: "A mail with a link is on its way."},
		{path: "recovery/remove", run: removeRecoveryAddress, confirm: true, done: "The recovery address is removed."},
	}},
	{path: "access", Title: "Access", heading: headingSecurity, template: "access", load: loadGrants, actions: []action{
		{path: "access/share", run: shareMailbox, confirm: true, routes: true, done: "The folder is shared."},
		{path: "access/unshare", run: endShare, done: "The share has ended."},
		{path: "access/cancel-link", run: cancelLink, done: "The link is void."},
	}},
	{path: "apps", Title: "App passwords", heading: headingSecurity, template: "apps", load: loadApps, actions: []action{
		{path: "apps/add", run: addApp, confirm: true, done: "The app password is added."},
		{path: "apps/remove", run: removeApp, done: "The app password is removed."},
	}},
	{path: "totp", Title: "Two-step login", heading: headingSecurity, template: "totp", load: loadTOTP, actions: []action{
		{path: "totp/on", run: enableTOTP, confirm: true, done: "Two-step login is on."},
		{path: "totp/off", run: disableTOTP, confirm: true, done: "Two-step login is off."},
		{path: "totp/apps-only", run: requireAppPasswords, confirm: true, done: "Your choice is saved."},
	}},
	{path: "logins", Title: "Logins", heading: headingSecurity, template: "logins", load: loadLogins, actions: []action{
		{path: "logins/end", run: endSession, done: "The session has ended."},
		{path: "logins/end-others", run: endOtherSessions, done: "All other sessions and connections have ended."},
	}},
	{path: "timezone", Title: "Time zone", heading: headingAccount, template: "timezone", load: loadTimeZone, actions: []action{
		{path: "timezone", run: saveTimeZone, done: "The time zone is saved."},
	}},
	{path: "data", Title: "Your data", heading: headingAccount, template: "data", load: loadStanding, actions: []action{
		{path: "data/download", run: sendArchive, confirm: true},
		{path: "data/close", run: closeAccount, confirm: true},
	}},
}
