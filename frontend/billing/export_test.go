package billing

// These are for the tests that use package sweep, which imports this one.

const (
	KeepItems        = keepItems
	MaxBody          = maxBody
	MaxPayments      = maxPayments
	MaxSubscriptions = maxSubscriptions
	Patience         = patience
	RecordLedger     = recordLedger
)

type Ledger = ledger

var (
	FindDay        = findDay
	NameItemRecord = nameItemRecord
	ListItems      = (*Service).listItems
)
