package fulltext

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"io"
	"math/rand/v2"
	"mime/quotedprintable"
	"strings"
	"testing"

	"golang.org/x/text/encoding/charmap"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/message"
)

// parsed is a Source in memory.
type parsed struct {
	raw  []byte
	tree *message.Index
}

func parseMessage(raw string) *parsed { return &parsed{[]byte(raw), message.Parse([]byte(raw))} }

func (p *parsed) Prefix() []byte                { return nil }
func (p *parsed) Header() ([]byte, error)       { return p.raw[:p.tree.HeaderLen], nil }
func (p *parsed) Tree() (*message.Index, error) { return p.tree, nil }
func (p *parsed) Octets() (io.ReaderAt, error)  { return bytes.NewReader(p.raw), nil }

// encodePart returns a part with a body in a transfer encoding.
func encodePart(t testing.TB, contentType, transfer, body string) string {
	t.Helper()
	switch transfer {
	case "base64":
		body = base64.StdEncoding.EncodeToString([]byte(body))
	case "quoted-printable":
		var b strings.Builder
		w := quotedprintable.NewWriter(&b)
		if _, err := io.WriteString(w, body); err != nil {
			t.Fatal(err)
		}
		testkit.NoError(t, w.Close())
		body = b.String()
	}
	return fmt.Sprintf("Content-Type: %s\r\nContent-Transfer-Encoding: %s\r\n\r\n%s", contentType, transfer, body)
}

// makeDailyMail returns Swedish mail, of which a quarter has HTML and half has a quote.
func makeDailyMail(b *testing.B) []*parsed {
	rnd := rand.New(rand.NewPCG(1, 2))
	words := strings.Fields("och i att det som en på är av för med till möte fakturan styrelsen påminnelse " +
		"leverans beställning kvartalet the of and tack hälsningar protokoll veckan")
	makePart := func(subtype, text string) string {
		transfer := []string{"8bit", "8bit", "8bit", "quoted-printable", "quoted-printable", "base64"}[rnd.IntN(6)]
		if rnd.IntN(8) > 0 {
			return encodePart(b, "text/"+subtype+"; charset=utf-8", transfer, text)
		}
		latin, err := charmap.ISO8859_1.NewEncoder().String(text)
		testkit.NoError(b, err)
		return encodePart(b, "text/"+subtype+"; charset=iso-8859-1", "quoted-printable", latin)
	}
	var mail []*parsed
	for i := range 400 {
		plain := ""
		page := "<html><head><style>td{padding:0;font-family:Arial}</style></head><body><table>\r\n"
		for n := range 8 + rnd.IntN(32) {
			line := ""
			if i%2 == 0 && n > 10 {
				line = "> "
			}
			for range 10 {
				line += words[rnd.IntN(len(words))] + " "
			}
			plain += line + "slut.\r\n"
			page += `<tr><td style="color:#333;font-size:14px;line-height:20px">` + line + "slut.</td></tr>\r\n"
		}
		body := makePart("plain", plain)
		if rnd.IntN(4) == 0 {
			body = "Content-Type: multipart/alternative; boundary=b\r\n\r\n--b\r\n" + body +
				"\r\n--b\r\n" + makePart("html", page) + "\r\n--b--\r\n"
		}
		mail = append(mail, parseMessage("From: Anna <anna@example.org>\r\nSubject: Protokoll\r\n"+body))
	}
	return mail
}

// BenchmarkScan measures the search of one message for a word that it lacks.
func BenchmarkScan(b *testing.B) {
	mail := makeDailyMail(b)
	needle := NewNeedle("kvarnbacken")
	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		found, err := needle.InMessage(b.Context(), mail[i%len(mail)], Body)
		if found || err != nil {
			b.Fatal(found, err)
		}
	}
}
