package fulltext

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"testing"
	"unicode/utf8"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/message/collate"
)

// searchMessage reports whether TEXT finds a string. The texts for the index must give the same answer.
func searchMessage(t testing.TB, src Source, s string) bool {
	t.Helper()
	needle := NewNeedle(s)
	if needle.Empty() {
		return true
	}
	found, err := needle.InMessage(context.Background(), src, Header)
	testkit.NoError(t, err)
	document, _, err := Append(context.Background(), nil, src, 1<<30)
	testkit.NoError(t, err)
	if bytes.Contains(document, needle.Folded()) != found {
		t.Errorf("%q: the scan answers %v, and the texts for the index do not", s, found)
	}
	return found
}

func TestSearchSeesWhatIsRead(t *testing.T) {
	const (
		plain  = "text/plain; charset=utf-8"
		page   = "text/html; charset=utf-8"
		flowed = "text/plain; format=flowed"
		delsp  = "text/plain; Format=Flowed; DelSp=Yes"
		latin  = "R\xe4kningen f\xf6rfaller p\xe5 fredag.\r\n"
	)
	for _, c := range []struct{ name, contentType, body, found, missed string }{
		{"compound", plain, "elfakturan i Umeå", "faktura|umea", "elfakturor"},
		{"accents", plain, "räkning fo\u0308rsa\u0308kring", "RÄKNING|försäkring", "rakning"},
		{"numbers", plain, "12\u00a0345, 556677-8899", "12 345|556677-8899", "5566778899|12345"},
		{"hard wrap", plain, "Greetings from Karin\r\nLindqvist and the board.\r\n",
			"Karin Lindqvist|karin\t \nlindqvist", "KarinLindqvist"},
		{"indented", plain, "old  \r\n\r\n\t\u2003harbour", "old harbour", ""},
		{"spaces at the ends", plain, "this is it", " is | ", " his|thi "},
		{"no marks", plain, "a b", "", ">|> |>>"},
		{"quote", plain, "Hi\r\n> > the old\r\n> > harbour\r\n>at noon",
			"old harbour at|> > harbour|old\r\n> > har|old > > har|>at|>|> >", "oldharbour"},
		{"address", plain, "<a@b.example.org>", "<a@b.example.org>", "<a@b.example>"},
		{"flowed", flowed, "We meet at the old \r\nharbour at noon.\r\n", "old harbour|old \r\nharbour", "oldharbour"},
		{"stuffed", flowed, " From the \r\n start", " From the start", ""},
		{"delsp", delsp, "hemför \r\nsäkring och  \r\nbil", "hemförsäkring och bil|hemför |för \r\nsäk", "ochbil"},
		{"delsp in a quote", delsp, ">> hemför \r\n>> säkring \r\n> bil", "hemförsäkring", "säkringbil"},
		{"delsp, stuffed", delsp, "日本 \r\n 語", "日本語", ""},
		{"delsp without flowed", "text/plain; delsp=yes", "a1 \r\nb2", "a1 b2", "a1b2"},
		{"delsp before a signature", delsp, "end \r\n-- \r\nAnna", "", "end--|--Anna"},
		{"calendar", "text/calendar", "SUMMARY:Styrelsem\xc3\r\n \xb6te\\, rum\\\r\n\tn4\r\nEND:VEVENT",
			"styrelsemöte, rum 4|te\\, rum|\tn4", "4END"},
		{"card", "text/vcard", "FN:Karin Lind\n qvist\n", "Lindqvist| qvist", ""},
		{"soft hyphen", plain, "Kallelse till förenings\u00adstämma.\r\n",
			"föreningsstämma|ings\u00adstä|före\u00adning", "förenings stämma"},
		{"soft hyphen entity", page, "<p>Din hem&shy;för&shy;säkring förnyas.</p>", "hemförsäkring", ""},
		{"no width", plain, "\ufefff\u200ba\u200ck\u200dt\u2060u\u200er\u034fa\u202an\ufe0fr\u2066",
			"fakturanr|\u200b", ""},
		{"padding", page, "one&nbsp;&zwnj;&nbsp;&#847; &#10240;two", "one two", ""},
		{"hyphens", plain, "5050\u20111055 a\u2010b 9\u201317 \u22125 e-post",
			"5050-1055 a-b 9-17 -5|e\u2011post", "50501055"},
		{"markup", page, `<a href="http://target">best&auml;ll<b>ning</b></a><p>nr 4`, "beställning nr", "target|href"},
		{"no label", "text/plain", latin, "räkningen", ""},
		{"us-ascii", "text/plain; charset=us-ascii", latin, "förfaller", ""},
		{"unknown-8bit", "text/plain; charset=unknown-8bit", latin, "på fredag", ""},
		{"not utf-8", plain, latin, "räkningen", ""},
		{"Latin-1 footer", plain, "Hälsningar från Åsa\r\n" + "F\xf6reningen", "från åsa föreningen", ""},
		{"Latin-1 like UTF-8", "text/plain", "Gr\xfc\xdfe, viel Spa\xdf\x85", "Spaß…", ""},
		{"not Latin-1", "text/plain; charset=iso-8859-1", "räkning", "räkning|rÃ¤kning", ""},
		{"not Latin-1 but for the footer", "text/plain; charset=iso-8859-1", "påsk\r\n" + latin, "påsk räkningen", ""},
		{"apostrophes", plain, "don\u2019t, can't", "don't|can\u2019t", "dont"},
		{"calendar file", "application/ics", "SUMMARY:Tandläk\r\n artid", "tandläkartid", ""},
		{"mislabelled word", plain + "\r\nSubject: =?iso-8859-1?q?p=C3=A5sk?=", "", "påsk|pÃ¥sk", ""},
		{"late Latin-1", "text/plain", strings.Repeat("x", 2*bufferSize) + latin, "räkningen", ""},
		{"meta", "text/html", `<meta charset="iso-8859-1"><p>` + latin, "räkningen", ""},
		{"meta http-equiv", page,
			"<META HTTP-EQUIV=Content-Type CONTENT='text/html; CHARSET=koi8-r'>\xc4\xc1", "да", ""},
		{"wrong meta", "text/html", `<meta charset="iso-8859-1">räkning`, "räkning", ""},
		{"meta utf-16", "text/html", `<meta charset="utf-16">` + latin, "räkningen", ""},
		{"label before meta", "text/html; charset=latin1", `<meta charset="koi8-r">` + latin, "räkningen", ""},
		{"byte order mark", "text/plain", "\xff\xfer\x00\xe4\x00k\x00", "räk", ""},
		{"big-endian", "text/plain; charset=utf-16", "\xfe\xff\x00r\x00\xe4\x00k", "räk", ""},
		{"UTF-16 without a mark", "text/plain; charset=utf-16", "\x00r\x00\xe4\x00k\x00a", "räka", ""},
		{"not UTF-16", "text/plain; charset=utf-16", "Your invoice", "your invoice", ""},
		{"UTF-7", "text/plain; charset=unicode-1-1-utf-7", "r+AOQ-kning", "räkning", ""},
		{"ISO-2022-JP", "text/plain", "\x1b$BF|K\\\x1b(B", "日本", ""},
		{"folded field", plain + "\r\nSubject: old\r\n\t  har=?utf-8?q?b=C2=ADour?=", "", "old harbour", ""},
		{"8-bit field", plain + "\r\nSubject: p\xe5 =?utf-8?q?m=F6te?= =?unknown-8bit?q?_h=E4r?=",
			"", "på möte här", ""},
	} {
		for _, transfer := range []string{"8bit", "base64"} {
			src := parseMessage(encodePart(t, c.contentType, transfer, c.body))
			for s := range strings.SplitSeq(c.found, "|") {
				if !searchMessage(t, src, s) {
					t.Errorf("%s in %s: %q is not found", c.name, transfer, s)
				}
			}
			for s := range strings.SplitSeq(c.missed, "|") {
				if s != "" && searchMessage(t, src, s) {
					t.Errorf("%s in %s: %q is found", c.name, transfer, s)
				}
			}
		}
	}
}

func TestMislabelledField(t *testing.T) {
	for s, want := range map[string]bool{"påskägg": true, "pÃ¥sk": true, "pask": false} {
		needle := NewNeedle(s)
		if got := needle.InField([]byte("Subject: =?iso-8859-1?q?p=C3=A5sk=C3=A4gg?=\r\n"), "subject"); got != want {
			t.Errorf("%q: got %v, want %v", s, got, want)
		}
	}
}

func TestUnknownTransferEncoding(t *testing.T) {
	for _, transfer := range []string{"8-bit", "utf-8"} {
		if !searchMessage(t, parseMessage(encodePart(t, "text/plain", transfer, "påskägg")), "påskägg") {
			t.Errorf("%s: not found", transfer)
		}
	}
}

// A phrase is found wherever the end of a buffer cuts it.
func TestSearchAcrossBuffers(t *testing.T) {
	for _, contentType := range []string{"text/plain", "text/plain; format=flowed", "text/html", "text/calendar"} {
		for size := bufferSize - 20; size <= bufferSize; size++ {
			body := strings.Repeat("x", size) + "NÄ\u00addel \r\n> 日本"
			if !searchMessage(t, parseMessage(encodePart(t, contentType, "8bit", body)), "xnädEL 日本") {
				t.Errorf("%s: not found after %d bytes", contentType, size)
			}
		}
	}
}

func TestSearchStops(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	needle := NewNeedle("x")
	for _, contentType := range []string{"text/plain", "text/html"} {
		_, err := needle.InMessage(ctx, parseMessage(encodePart(t, contentType, "8bit", "text")), Body)
		if !errors.Is(err, context.Canceled) {
			t.Errorf("%s: got %v for a client that is gone", contentType, err)
		}
	}
}

// Folding loses no match of i;unicode-casemap.
func FuzzFoldKeepsSubstrings(f *testing.F) {
	f.Add("a\r\n", "> > b\u00ad ", "\u2011c")
	f.Add("a ", "\u200b>\u00a0>", ">")
	f.Add("a", ">> b", "")
	f.Fuzz(func(t *testing.T, before, s, after string) {
		text := []byte(before + s + after)
		if !bytes.Contains(collate.Append(nil, text), collate.Append(nil, []byte(s))) {
			return // s ends inside a character
		}
		if needle := NewNeedle(s); !needle.In(text) {
			t.Fatalf("%q is not in %q", needle.Folded(), appendFolded(nil, text))
		}
	})
}

// The table of byte classes gives the same text as a look at each character.
func FuzzAppendFlat(f *testing.F) {
	f.Add("a  b\r\n> > fo\u0308ur\u00ad \u00a0five\u2011six>seven 日本語 \x00\x1f!\xcc\u2800\u2212")
	f.Fuzz(func(t *testing.T, text string) {
		var want []byte
		var each flattener
		for rest := []byte(text); len(rest) > 0; {
			r, size := utf8.DecodeRune(rest)
			want = append(want, each.flattenRune(r, rest[:size])...)
			rest = rest[size:]
		}
		if got := AppendFlat(nil, []byte(text)); !bytes.Equal(got, want) {
			t.Fatalf("got %q, want %q", got, want)
		}
	})
}
