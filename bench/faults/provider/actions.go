package provider

// action is something that a user, Stripe, the billing system or the operator does.
type action struct {
	name string
	// weight is how often the action is chosen, in relation to the others.
	weight int
	// play performs the action, checks the answers and updates the model.
	play func(r *run, a *account) error
	// suits, if set, selects the accounts that the action prefers. It also meets the others.
	suits func(a *account) bool
	kind  kind
}

// kind holds the properties of an action.
type kind int

const (
	// global means that the action concerns all accounts.
	global kind = 1 << iota
	// whole means that all nodes and the store are started first.
	whole
	// destructive means that the operator may wish to restore the moment before the action.
	destructive
	// quiet means that the load of a soak test pauses for the action.
	quiet
	// outage means that the action ends all nodes.
	outage
)

// brokenWebhook is also the middle step of every seed.
var brokenWebhook = action{"broken webhook", 1, (*run).breakWebhook, (*account).isOpen, global | destructive}

// actions lists all that a run does. A new feature needs a row and a function.
var actions = []action{
	{"deliver", 22, (*run).deliverMail, (*account).isOpen, 0},
	{"group address", 2, (*run).changeGroup, (*account).isOpen, 0},
	{"deliver to group", 4, (*run).deliverToGroup, (*account).isOpen, 0},
	{"forward", 3, (*run).forwardMail, (*account).takesAllMail, whole},
	{"submit", 4, (*run).submitMail, (*account).canChange, 0},
	{"append", 8, (*run).appendMail, (*account).canChange, 0},
	{"copy", 4, (*run).copyMail, (*account).hasMail, 0},
	{"move", 4, (*run).moveMail, (*account).hasMail, 0},
	{"expunge", 7, (*run).expungeMail, (*account).hasMail, destructive},
	{"delete folder", 3, (*run).deleteFolder, (*account).hasMail, destructive},
	{"delete by copy", 2, (*run).deleteByCopy, (*account).hasMail, 0},
	{"expire", 4, (*run).expireTrash, (*account).canChange, destructive},
	{"read", 6, (*run).readMail, (*account).hasMail, 0},
	{"pop3", 5, (*run).fetchByPOP3, (*account).hasMail, destructive},
	{"sieve", 3, (*run).putScript, (*account).canChange, 0},
	{"share", 3, (*run).changeShare, (*account).canChange, 0},
	{"use share", 3, (*run).useShare, (*account).isSharing, 0},
	{"block", 1, (*run).blockSender, (*account).canChange, 0},
	{"old client", 1, (*run).readWithOldClient, (*account).hasMail, 0},
	{"app passwords", 1, (*run).requireAppPasswords, (*account).hasMail, 0},
	{"train filter", 2, (*run).trainFilter, (*account).canChange, whole | quiet},
	{"opt out", 1, (*run).toggleTraining, (*account).isOpen, 0},
	{"import", 3, (*run).importMail, (*account).canChange, 0},
	{"own domain", 4, (*run).changeDomain, (*account).canChange, 0},
	{"lock", 1, (*run).toggleLock, (*account).canLogIn, 0},

	{"undelete time", 3, (*run).setUndeleteTime, (*account).isOpen, destructive},
	{"undelete", 4, (*run).undeleteMail, (*account).hasHidden, 0},
	{"purge", 4, (*run).purgeMail, (*account).hasHidden, destructive},
	{"quota", 2, (*run).setQuota, (*account).isOpen, 0},
	{"fill", 2, (*run).fillAccount, (*account).hasMail, 0},
	{"rename", 2, (*run).renameAccount, (*account).isOpen, 0},
	{"password", 2, (*run).resetPassword, (*account).isOpen, 0},
	{"suspend", 2, (*run).suspendAccount, (*account).isClosed, 0},
	{"resume", 3, (*run).resumeAccount, (*account).isSuspended, 0},
	{"close", 2, (*run).closeAccount, nil, 0},
	{"reopen", 2, (*run).reopenAccount, (*account).isClosed, 0},
	{"erase", 3, (*run).eraseAccount, (*account).hasMail, destructive},
	{"preserve", 4, (*run).preserveAccount, (*account).hasMail, destructive},
	{"export preserved", 3, (*run).verifyAllPreserved, nil, global},

	{"pay", 3, (*run).recordPayment, (*account).isUnpaid, 0},
	{"find customer", 2, (*run).findCustomer, nil, 0},
	{"stop paying", 2, (*run).stopPaying, nil, 0},
	{"sign up again", 2, (*run).repeatSignUp, (*account).isUnpaid, 0},
	{"stranger signs up", 4, (*run).admitStranger, nil, global},
	{"subscribe", 3, (*run).paySubscription, nil, 0},
	{"prepay", 1, (*run).payInAdvance, (*account).isUnpaid, 0},
	{"cancel", 2, (*run).cancelSubscription, (*account).hasPaidStripe, 0},
	{"refund", 2, (*run).refundPayment, (*account).hasPayments, 0},
	{"failed card", 2, (*run).failCard, (*account).isRenewing, global},
	{"second subscription", 1, (*run).subscribeTwice, (*account).canLogIn, 0},
	brokenWebhook,
	{"step", 2, (*run).setStep, nil, 0},
	{"step and pop3", 2, (*run).fetchInStep, (*account).hasMail, destructive},
	{"token", 1, (*run).replaceToken, nil, global},
	{"setting", 4, (*run).changeSetting, nil, global},
	{"pause erasure", 1, (*run).pauseErasure, nil, global},
	{"resume erasure", 7, (*run).resumeErasure, nil, global},
	{"time", 12, (*run).passSomeTime, nil, global | destructive},

	{"offload", 1, (*run).awaitOffloading, nil, global | whole | quiet},
	{"detach", 1, (*run).toggleBucket, nil, global | whole},
	{"store outage", 1, (*run).killStore, nil, global},
	{"rotate key", 1, (*run).rotateKey, nil, global | whole},
	{"add group", 1, (*run).addGroup, nil, global | whole},
	{"strangers", 1, (*run).crowdNode, (*account).isOpen, whole},
	{"kill", 2, (*run).killNode, nil, global | whole},
	{"kill all", 1, (*run).killAllNodes, nil, global | outage},
	{"replace node", 1, (*run).replaceNode, nil, global | whole},
	{"backup", 2, (*run).drillBackup, nil, global},
	{"prune", 1, (*run).pruneBackup, nil, global},
	{"restore", 3, (*run).restoreCluster, nil, global | whole | quiet | outage},
	{"erase and restore", 2, (*run).restoreAfterErasure, (*account).canChange, global | whole | quiet | outage},
}
