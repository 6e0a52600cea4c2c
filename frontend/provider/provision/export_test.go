package provision

// These are for the tests that use provisiontest, which imports this package.

const SpareReservations = spareReservations

var (
	ComposeNotice = (*Notifier).composeNotice
	DeliverNotice = (*Notifier).deliverNotice
)
