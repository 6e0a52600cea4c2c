package importjob

// Reason says why an import waits or has ended early. As an error, it ends a turn. The values are stored.
type Reason string

// The reasons. Explain describes them.
const (
	ReasonUnreachable Reason = "unreachable"
	ReasonPassword    Reason = "password"
	ReasonInterrupted Reason = "interrupted"
	ReasonTooLarge    Reason = "too_large"
	ReasonUnreadable  Reason = "unreadable"
	ReasonBusy        Reason = "busy"
	ReasonFault       Reason = "fault"
	ReasonFull        Reason = "full"
	ReasonDisk        Reason = "disk"
	ReasonUnpaid      Reason = "unpaid"
	ReasonSuspended   Reason = "suspended"
	ReasonClosed      Reason = "closed"
	ReasonReclaimed   Reason = "reclaimed"
	ReasonNewPassword Reason = "new_password"
	ReasonRestored    Reason = "restored"
	ReasonTooSlow     Reason = "too_slow"
)

var explanations = map[Reason]string{
	// All failures before the login have one text, so that an import is no port scanner.
	ReasonUnreachable: "No IMAP server with a valid certificate answered under that name. " +
		"Check the name in the help of your old provider.",
	ReasonPassword: "The old server refused the address or the password. Some providers need an app password. " +
		"If yours demands OAuth, copy the mail with a mail program.",
	ReasonInterrupted: "The old server stopped answering properly.",
	ReasonTooLarge: "The old server has more folders or mail than this import can take. " +
		"Copy the rest with a mail program, or ask your provider.",
	ReasonUnreadable:  "Too many messages could not be copied. Copy the rest with a mail program, or ask your provider.",
	ReasonBusy:        "This service was busy.",
	ReasonFault:       "Something went wrong in this service.",
	ReasonFull:        "Your account has no room for more old mail. Delete some mail, or get more space.",
	ReasonDisk:        "This service is short of disk space.",
	ReasonUnpaid:      "Your account is read-only until it is paid for.",
	ReasonSuspended:   "Your account is suspended.",
	ReasonClosed:      "Your account was closed.",
	ReasonReclaimed:   "Your provider revoked all access to your account.",
	ReasonNewPassword: "The password or the lock of your account here was changed. You can start the import again.",
	ReasonRestored:    "This service was restored to an earlier state.",
	ReasonTooSlow:     "The import did not finish within 30 days.",
}

// Explain returns the reason in sentences for the user, or "" if there is none.
func (r Reason) Explain() string { return explanations[r] }

// Error implements error.
func (r Reason) Error() string { return "the import cannot continue: " + string(r) }
