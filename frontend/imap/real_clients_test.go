package imap

import (
	"slices"
	"strings"
	"testing"
)

func TestCheckerRefusesBrokenResponses(t *testing.T) {
	const envelope = `(NIL NIL NIL NIL NIL NIL NIL NIL NIL NIL)`
	const text = `("text" "plain" NIL NIL NIL "7bit" 1 1)`
	for _, response := range []string{
		`a OK`, `a OK [READ-ONLY]`, `a OK blåbär`, `a NO [BADURL ] x`, `* OK [UNSEEN 0] x`,
		`* 0 EXPUNGE`, `* SEARCH `, `* FLAGS ( \Seen)`, `* FLAGS (a]b)`, `* VANISHED 1`,
		`* ESEARCH (TAG "a") ALL 1`, `* LIST () "/" a ("OLDNAME" (b))`, `* LIST () "/" "å"`,
		`* STATUS a (SIZE 1)`, `* 1 FETCH ()`, `* 1 FETCH (MODSEQ (1))`, `* 1 FETCH (RFC822.SIZE 4294967296)`,
		"* 1 FETCH (BODY[] {1}\r\n\x00)", "* 1 FETCH (BODY[] ~{1}\r\nx)", `* 1 FETCH (BODY[1.] NIL)`,
		`* 1 FETCH (INTERNALDATE "1-Jan-2026 00:00:00 +0000")`,
		`* 1 FETCH (ENVELOPE (NIL NIL () NIL NIL NIL NIL NIL NIL NIL))`,
		`* 1 FETCH (BODY ("mixed"))`, `* 1 FETCH (BODY (` + text + ` ` + text + ` "mixed"))`,
		`* 1 FETCH (BODY ("text" "plain" NIL NIL NIL NIL 1 1))`,
		`* 1 FETCH (BODY ("message" "rfc822" NIL NIL NIL "7bit" 1))`,
		`* 1 FETCH (BODY ("message" "global" NIL NIL NIL "7bit" 1 ` + envelope + ` ` + text + ` 1))`,
	} {
		if new(responseChecker).checkResponse(response) == nil {
			t.Errorf("accepted %q", response)
		}
	}
}

// With the form of IMAP4rev2, libetpan 1.9.4 fails the FETCH of the whole mailbox.
func TestGlobalMessageFitsEachRevision(t *testing.T) {
	k := newKit(t, nil)
	k.deliver("INBOX", "Content-Type: multipart/report; boundary=b\r\n\r\n--b\r\n\r\nIt failed.\r\n"+
		"--b\r\nContent-Type: message/global\r\n\r\nSubject: Räkning\r\n\r\ninner\r\n--b--\r\n")
	for capability, subtype := range map[string]string{"NOTHING": "rfc822", "UTF8=ACCEPT": "rfc822", "IMAP4rev2": "global"} {
		c := k.login("alice")
		c.ok("ENABLE " + capability)
		c.ok("EXAMINE INBOX")
		got := c.ok("FETCH 1 (BODY BODYSTRUCTURE BODY[2.1])")[0]
		if strings.Count(got, `"message" "`+subtype+`"`) != 2 || !strings.HasSuffix(got, "inner)") {
			t.Errorf("%s: %q", capability, got)
		}
	}
}

func TestEncodedGlobalMessageIsAnAttachment(t *testing.T) {
	k := newKit(t, nil)
	k.deliver("INBOX", "Content-Type: message/global\r\nContent-Transfer-Encoding: base64\r\n\r\nU3ViamVjdDogeA==\r\n")
	c := k.login("alice")
	c.ok("EXAMINE INBOX")
	if got := c.ok("FETCH 1 BODY")[0]; !strings.Contains(got, `("application" "octet-stream" NIL NIL NIL "base64" 18)`) {
		t.Errorf("got %q", got)
	}
}

// libetpan 1.9.4 cannot read a literal among these fields, although the grammar allows it.
func TestDeliveryStatusHasNoLiteral(t *testing.T) {
	k := newKit(t, nil)
	k.deliver("INBOX", "Content-Type: message/delivery-status; å=a; b=å\r\nContent-Description: état\r\n"+
		"Content-Transfer-Encoding: å\r\nContent-ID: "+strings.Repeat("x", 5000)+"\r\n\r\nAction: failed\r\n")
	c := k.login("alice")
	c.ok("SELECT INBOX")
	if got := c.ok("FETCH 1 BODYSTRUCTURE")[0]; strings.Contains(got, "{") || !strings.Contains(got, `"tat"`) {
		t.Errorf("got %q", got)
	}
}

// The client's responseChecker judges these responses.
func TestEmptyValuesFitTheGrammar(t *testing.T) {
	k := newKit(t, nil)
	k.deliver("INBOX", "Content-Type: message/rfc822\r\n\r\nTo: :;\r\n\r\ntext\r\n")
	c := k.login("alice")
	c.ok("SELECT INBOX")
	c.ok("FETCH 1 BODYSTRUCTURE")
	c.gets(`APPEND INBOX CATENATE (URL "")`, "NO [BADURL")
}

// KMail 26.08.2 fetches new mail only if a count differs from the last one that it has received.
func TestExpungeLowersRecent(t *testing.T) {
	for capability, removal := range map[string]string{"NOTHING": "* 1 EXPUNGE", "QRESYNC": "* VANISHED 1"} {
		k := newKit(t, nil)
		c, other := k.login("alice"), k.login("alice")
		c.ok("ENABLE " + capability)
		c.ok("SELECT INBOX")
		c.fill("INBOX", 1)
		c.send("i IDLE\r\n")
		c.line()
		other.ok("SELECT INBOX")
		other.ok("MOVE 1 Trash")
		other.fill("INBOX", 1)
		for _, want := range []string{removal, "* 0 RECENT", "* 1 EXISTS", "* 1 RECENT"} {
			if got := c.line(); got != want {
				t.Fatalf("got %q, want %q", got, want)
			}
		}
	}
}

// JavaMail 1.6.5 enables UTF8=ACCEPT, and then searches in ISO-8859-1.
func TestSearchInUndeclaredLatin1(t *testing.T) {
	k := newKit(t, nil)
	k.deliver("INBOX", "Content-Type: text/plain; charset=utf-8\r\n\r\nVi har blåbär.\r\n")
	c := k.login("alice")
	c.ok("ENABLE UTF8=ACCEPT")
	c.ok("SELECT INBOX")
	if got := c.ok("SEARCH BODY \"bl\xe5b\xe4r\" ALL"); !slices.Contains(got, "* SEARCH 1") {
		t.Errorf("got %q", got)
	}
	c.gets("SEARCH CHARSET UTF-8 BODY \"bl\xe5b\xe4r\"", "BAD")
}

func TestSpacesInsideParentheses(t *testing.T) {
	c := newKit(t, nil).login("alice")
	c.ok("ENABLE QRESYNC")
	for _, command := range []string{
		"APPEND INBOX ( ) CATENATE ( TEXT" + shortMessage + " )",
		"APPEND INBOX UTF8 ( ~{4+}\r\ntext )",
		"SELECT INBOX ( QRESYNC ( 1 1 ) )",
		"SELECT INBOX ( QRESYNC ( 1 1 1 ) )",
		"SELECT INBOX ( QRESYNC ( 1 1 1:2 ( 1 1 ) ) )",
		"SEARCH OR ( UNSEEN ) ( FLAGGED DRAFT )",
		"STATUS Sent ( UIDNEXT )",
		"FETCH 1 ( FLAGS PREVIEW ( LAZY ) BODY[HEADER.FIELDS ( To )] )",
		`STORE 1 +FLAGS ( \Seen )`,
		"GETMETADATA INBOX ( DEPTH 1 ) ( /private/comment )",
		"NOTIFY SET ( SELECTED ( MessageNew ( UID ) MessageExpunge ) )",
	} {
		c.ok(command)
	}
}

// A wrong answer to a prompt of git send-email puts <yes> into unrelated messages.
func TestInvalidReferenceJoinsNothing(t *testing.T) {
	k := newKit(t, nil)
	for _, subject := range []string{"Fix the clock", "Paint the door"} {
		k.deliver("INBOX", "Subject: "+subject+"\r\nIn-Reply-To: <yes>\r\nReferences: <yes>\r\n\r\ntext\r\n")
	}
	c := k.login("alice")
	c.ok("SELECT INBOX")
	if got := c.ok("THREAD REFERENCES UTF-8 ALL"); got[0] != "* THREAD (1)(2)" {
		t.Errorf("got %q", got)
	}
	ids := c.ok("FETCH 1:2 THREADID")
	if field(ids[0], "THREADID (", ")") == field(ids[1], "THREADID (", ")") {
		t.Errorf("got %q", ids)
	}
}
