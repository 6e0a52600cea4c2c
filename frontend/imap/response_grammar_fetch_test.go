package imap

import "strings"

var dateTimeSyntax = compilePrefix(
	`"[ 0-3]\d-(Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec)-\d{4} \d\d:\d\d:\d\d [+-]\d{4}"`)

// readFetchItem reads one element of msg-att.
func (r *responseReader) readFetchItem() {
	name := r.run("item", func(c byte) bool { return isAtomChar(c) && c != '[' })
	if r.isNext("[") {
		r.readSection(name == "BODY")
		name += "[]"
	}
	r.take(" ")
	switch name {
	case "FLAGS":
		r.readFlags(`\Recent`)
	case "UID":
		r.readNZNumber()
	case "RFC822.SIZE":
		r.readNumber()
	case "INTERNALDATE":
		r.readPattern(dateTimeSyntax)
	case "ENVELOPE":
		r.readEnvelope()
	case "BODY", "BODYSTRUCTURE":
		r.readBody(name == "BODYSTRUCTURE")
	case "BODY[]", "RFC822", "RFC822.HEADER", "RFC822.TEXT":
		r.readNString()
	case "BINARY[]": // RFC 3516
		r.requireAsked("BINARY")
		r.readNString8()
	case "BINARY.SIZE[]":
		r.requireAsked("BINARY")
		r.readNumber()
	case "MODSEQ": // RFC 7162
		r.take("(")
		r.readModSeq()
		r.take(")")
	case "EMAILID", "THREADID": // RFC 8474
		r.requireAsked(name)
		r.readPattern(objectIDSyntax)
	case "SAVEDATE": // RFC 8514
		r.requireAsked(name)
		r.readPattern(dateTimeSyntax)
	case "PREVIEW": // RFC 8970
		r.requireAsked(name)
		r.readNString()
	default:
		r.fail("unknown item %s", name)
	}
}

// readSection reads a section and its origin.
func (r *responseReader) readSection(allowsText bool) {
	r.take("[")
	hasPart := r.isDigitNext()
	hasText := !r.isNext("]")
	for hasText && r.isDigitNext() {
		r.readNZNumber()
		hasText = r.has(".")
	}
	switch {
	case !hasText:
	case !allowsText:
		r.fail("no part number")
	case r.has("HEADER.FIELDS "), r.has("HEADER.FIELDS.NOT "):
		r.readList(r.readAstring)
	default:
		r.require(r.has("HEADER") || r.has("TEXT") || (hasPart && r.has("MIME")), "unknown section")
	}
	r.take("]")
	if r.has("<") {
		r.number() // the client's own, so it has more than 32 bits only at the client's wish
		r.take(">")
	}
}

func (r *responseReader) readEnvelope() {
	r.take("(")
	r.readNString()
	r.readFields(r.readNString)
	for range 6 {
		r.readFields(r.readAddresses)
	}
	r.readFields(r.readNString, r.readNString)
	r.take(")")
}

// readAddresses also checks that the marks of groups are paired (RFC 3501 section 7.4.2).
func (r *responseReader) readAddresses() {
	if r.has("NIL") {
		return
	}
	r.take("(")
	r.require(r.isNext("("), "no address")
	inGroup := false
	for r.has("(") {
		r.readNString()
		r.readFields(r.readNString)
		if r.has(" NIL NIL)") {
			r.require(inGroup, "end of a group without a start")
			inGroup = false
			continue
		}
		r.readFields(r.readString)
		if r.has(" NIL)") {
			r.require(!inGroup, "group in a group")
			inGroup = true
			continue
		}
		r.readFields(r.readString)
		r.take(")")
	}
	r.require(!inGroup, "group without an end")
	r.take(")")
}

// readBody reads a BODYSTRUCTURE with all of its extension data, or a BODY without any.
func (r *responseReader) readBody(extended bool) {
	r.take("(")
	readFirstExtension := r.readNString
	if r.isNext("(") {
		for r.isNext("(") {
			r.readBody(extended)
		}
		r.readFields(r.readString)
		readFirstExtension = r.readParameters
	} else {
		r.readSinglePart(extended)
	}
	if extended {
		r.readFields(readFirstExtension, r.readDisposition, r.readLanguage, r.readNString)
	}
	r.take(")")
}

// readSinglePart reads the fields that the media type of a part requires.
func (r *responseReader) readSinglePart(extended bool) {
	start := r.s
	r.readString()
	r.readFields(r.readString)
	media := strings.ToLower(start[:len(start)-len(r.s)])
	r.readFields(r.readParameters, r.readNString, r.readNString, r.readString, r.readNumber)
	switch {
	case media == `"message" "rfc822"`, r.rev2 && media == `"message" "global"`:
		r.readFields(r.readEnvelope, func() { r.readBody(extended) }, r.readNumber)
	case strings.HasPrefix(media, `"text" `):
		r.readFields(r.readNumber)
	}
}

func (r *responseReader) readParameters() {
	if r.has("NIL") {
		return
	}
	r.readList(func() {
		r.readString()
		r.readFields(r.readString)
	})
}

func (r *responseReader) readDisposition() {
	if r.has("NIL") {
		return
	}
	r.take("(")
	r.readString()
	r.readFields(r.readParameters)
	r.take(")")
}

func (r *responseReader) readLanguage() {
	if r.isNext("(") {
		r.readList(r.readString)
		return
	}
	r.readNString()
}
