package export

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"altmail.se/altmail/frontend/message"
)

// A metadataField is a header field that says who wrote to whom, when, or by which route (RFC 5322
// section 3.6, RFC 9228).
type metadataField struct {
	name string
	// format returns the part of an unfolded value that is not content.
	format func(value []byte) string
}

var metadataFields = []metadataField{
	{"Date", formatWhole},
	{"From", formatAddresses},
	{"Sender", formatAddresses},
	{"Reply-To", formatAddresses},
	{"To", formatAddresses},
	{"Cc", formatAddresses},
	{"Bcc", formatAddresses},
	{"Message-ID", formatWhole},
	{"In-Reply-To", formatMessageIDs},
	{"References", formatMessageIDs},
	{"Resent-Date", formatWhole},
	{"Resent-From", formatAddresses},
	{"Resent-Sender", formatAddresses},
	{"Resent-To", formatAddresses},
	{"Resent-Cc", formatAddresses},
	{"Resent-Bcc", formatAddresses},
	{"Resent-Message-ID", formatWhole},
	{"Return-Path", formatAddresses},
	{"Delivered-To", formatAddresses},
	{"Received", formatWhole},
}

func listMetadataNames() []string {
	var names []string
	for _, field := range metadataFields {
		names = append(names, field.name)
	}
	return names
}

// oddLineEnds also ends lines at a bare CR, which a client may upload. Package message does not, and
// would take the subject and the body for a part of the field before them.
var oddLineEnds = strings.NewReplacer("\r\r\n", "\n", "\r\n", "\n", "\r", "\n")

// extractMetadata returns the values of a header's metadataFields by name, each in the order of the header.
func extractMetadata(header []byte) map[string][]string {
	values := map[string][]string{}
	for field := range message.Fields([]byte(oddLineEnds.Replace(string(header)))) {
		name := string(field.Name)
		i := slices.IndexFunc(metadataFields, func(f metadataField) bool { return strings.EqualFold(f.name, name) })
		if i < 0 {
			continue
		}
		known := metadataFields[i]
		value := message.Unfold(cutAtBlankLine(field.Value))
		values[known.name] = append(values[known.name], known.format(value))
	}
	return values
}

// cutAtBlankLine returns a folded value up to its first line of only white space. The author may have
// meant that line as the end of the header.
func cutAtBlankLine(value []byte) []byte {
	end := 0
	for line := range bytes.Lines(value) {
		if end > 0 && len(bytes.TrimSpace(line)) == 0 {
			break
		}
		end += len(line)
	}
	return value[:end]
}

func formatWhole(value []byte) string { return string(value) }

// formatAddresses leaves out display names and comments. They are free text, and some services put
// the title of a document there.
func formatAddresses(value []byte) string {
	var addresses []string
	for _, a := range message.ParseAddresses(value) {
		if len(a.Host) > 0 {
			addresses = append(addresses, fmt.Sprintf("%s@%s", a.Mailbox, a.Host))
		}
	}
	return strings.Join(addresses, ", ")
}

// formatMessageIDs leaves out the phrases between the ids (RFC 5322 section 4.5.4), in which old mail
// programs quote the subject.
func formatMessageIDs(value []byte) string {
	var ids []string
	for _, id := range message.MessageIDs(value) {
		ids = append(ids, fmt.Sprintf("<%s>", id))
	}
	return strings.Join(ids, " ")
}
