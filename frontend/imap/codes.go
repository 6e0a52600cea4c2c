package imap

import (
	"fmt"

	goimap "github.com/emersion/go-imap/v2"
)

// Response codes for which go-imap has no constant. Those without a source are from
// RFC 9051 section 7.1.
const (
	codeAppendUID            goimap.ResponseCode = "APPENDUID"
	codeBadEvent             goimap.ResponseCode = "BADEVENT" // RFC 5465
	codeBadURL               goimap.ResponseCode = "BADURL"   // RFC 4469
	codeCapability           goimap.ResponseCode = "CAPABILITY"
	codeClosed               goimap.ResponseCode = "CLOSED"
	codeCompressionActive    goimap.ResponseCode = "COMPRESSIONACTIVE" // RFC 4978
	codeCopyUID              goimap.ResponseCode = "COPYUID"
	codeExpungeIssued        goimap.ResponseCode = "EXPUNGEISSUED"
	codeHighestModSeq        goimap.ResponseCode = "HIGHESTMODSEQ"        // RFC 7162
	codeInProgress           goimap.ResponseCode = "INPROGRESS"           // RFC 9585
	codeMailboxID            goimap.ResponseCode = "MAILBOXID"            // RFC 8474
	codeMessageLimit         goimap.ResponseCode = "MESSAGELIMIT"         // RFC 9738
	codeMetadata             goimap.ResponseCode = "METADATA"             // RFC 5464
	codeModified             goimap.ResponseCode = "MODIFIED"             // RFC 7162
	codeNotificationOverflow goimap.ResponseCode = "NOTIFICATIONOVERFLOW" // RFC 5465
	codeNoUpdate             goimap.ResponseCode = "NOUPDATE"             // RFC 5267
	codePermanentFlags       goimap.ResponseCode = "PERMANENTFLAGS"
	codeReadOnly             goimap.ResponseCode = "READ-ONLY"
	codeReadWrite            goimap.ResponseCode = "READ-WRITE"
	codeUIDNext              goimap.ResponseCode = "UIDNEXT"
	codeUIDRequired          goimap.ResponseCode = "UIDREQUIRED" // RFC 9586
	codeUIDValidity          goimap.ResponseCode = "UIDVALIDITY"
	codeUnseen               goimap.ResponseCode = "UNSEEN"  // RFC 3501
	codeUseAttr              goimap.ResponseCode = "USEATTR" // RFC 6154
)

// withArgs returns a response code followed by its formatted arguments.
func withArgs(code goimap.ResponseCode, format string, args ...any) goimap.ResponseCode {
	return goimap.ResponseCode(fmt.Sprintf(string(code)+" "+format, args...))
}
