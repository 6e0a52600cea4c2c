package userpage

import "altmail.se/altmail/frontend/provider/importjob"

// importRefresh is the number of seconds after which a browser reloads the progress of an import.
const importRefresh = "5"

func loadImport(q *request) (any, error) {
	status, err := importjob.ReadStatus(q.User.Account)
	if err != nil {
		return nil, err
	}
	// A reload moves the focus, so the user can turn it off (WCAG 2.2.1).
	refreshes := status.State == importjob.Running && q.r.URL.Query().Get("refresh") != "off"
	if refreshes {
		q.w.Header().Set("Refresh", importRefresh+"; url="+q.Page.URL())
	}
	return struct {
		importjob.Status
		Refreshes, IsAllowed bool
	}{status, refreshes, q.Provision.Settings.ReadPolicy().ImportsPerDay > 0}, nil
}

func startImport(q *request) error {
	return importjob.Service{Rules: q.Provision}.StartImport(q.ctx, q.User.Account.ID(), importjob.Request{
		Server:   q.readField("server"),
		User:     q.readField("old-address"),
		Password: q.r.PostFormValue("old-password"),
		Again:    q.readField("deleted") != "",
	})
}

func cancelImport(q *request) error {
	return importjob.Service{Rules: q.Provision}.CancelImport(q.ctx, q.User.Account.ID())
}
