package billing

// These are for the tests that use package sweep, which imports this one.

const (
	KeepItems = keepItems
	MaxBody   = maxBody
	Patience  = patience
)

var (
	NameItemRecord = nameItemRecord
	ListItems      = (*Service).listItems
)
