package preview

import (
	"fmt"
	"strings"
	"testing"
	"unicode/utf8"

	"altmail.se/altmail/cluster/testkit"
	"altmail.se/altmail/frontend/message"
)

// buildPreview returns the preview of a message whose lines end in LF.
func buildPreview(t testing.TB, raw string) string {
	t.Helper()
	raw = strings.ReplaceAll(raw, "\n", "\r\n")
	text, err := Build(message.Parse([]byte(raw)), strings.NewReader(raw))
	testkit.NoError(t, err)
	return text
}

func makePart(contentType, body string) string { return "Content-Type: " + contentType + "\n\n" + body }
func makePlain(body string) string             { return makePart("text/plain; charset=utf-8", body) }
func makeHTML(body string) string              { return makePart("text/html; charset=utf-8", body) }

func makeMultipart(subtype string, parts ...string) string {
	boundary := fmt.Sprint("cut", len(strings.Join(parts, "")))
	body := "--" + boundary + "\n" + strings.Join(parts, "\n--"+boundary+"\n") + "\n--" + boundary + "--\n"
	return makePart("multipart/"+subtype+"; boundary="+boundary, body)
}

// checkPreviews compares the previews of the keys of cases, made into messages by wrap, with the values.
func checkPreviews(t *testing.T, wrap func(string) string, cases map[string]string) {
	t.Helper()
	for in, want := range cases {
		if got := buildPreview(t, wrap(in)); got != want {
			t.Errorf("%.400q:\n got %q\nwant %q", in, got, want)
		}
	}
}

func TestCharacters(t *testing.T) {
	long := strings.Repeat("å", 20000)
	almost := strings.Repeat("x", MaxLength-2)
	padding := strings.Repeat("\u034f\u200c\u00a0\u2800", 500)
	checkPreviews(t, makePlain, map[string]string{
		"":                                 "",
		"  \n\t x \n\n  y  ":               "x y",
		"a\x00b\x1bc\u200bd\u00ade\ufefff": "abcdef",
		"r\xe4kning":                       "räkning",
		"Sale" + padding + "\nnow":         "Sale now",
		"👩\u200d💻 ❤\ufe0f می\u200cروم": "👩\u200d💻 ❤\ufe0f می\u200cروم",
		long:                               long[:2*MaxLength],
		almost + "x y":                     almost + "x",
		almost + " yz":                     almost + " y",
		"=======\nNews\n[cid:a@b]\n\ufffc": "News",
	})
	makeFlowed := func(body string) string { return makePart("text/plain; format=flowed; delsp=yes", body) }
	checkPreviews(t, makeFlowed, map[string]string{
		"hemför \nsäkring och  \nbil":                             "hemförsäkring och bil",
		"Ja.\n\nDen 3 mars 2026 skrev An \nna:\n> Kommer \n> du?": "Ja.",
		" > is greater\n\n> quoted":                               "> is greater",
		"Yes \n-- \nAnna":                                         "Yes",
	})
}

// A mailing list may append a footer in Latin-1 to a text in UTF-8.
func TestMixedCharsets(t *testing.T) {
	checkPreviews(t, func(body string) string { return makePart("text/plain", body) }, map[string]string{
		"Tack för maten\nF\xf6reningens s\xe4ndlista": "Tack för maten Föreningens sändlista",
	})
}

func TestAttributions(t *testing.T) {
	for _, attribution := range []string{
		"On Tue, Mar 3, 2026 at 10:15 AM Anna Berg <anna@example.org> wrote:",
		"On Tue, Mar 3, 2026 at 10:15 AM Anna Berg <anna@example.org>\nwrote:",
		"On Tue, Mar 3, 2026 at 10:15\u202fAM Anna Berg <\nanna@example.org> wrote:",
		"On Tue, Mar 3, 2026 at 10:15 AM Anna Berg via Members\n<members@example.org> wrote:",
		"On Tue, Mar 3, 2026 at 10:15 AM The Board of the Association <\nboard@example.org>\nwrote:",
		"On 3/3/26 10:15, Anna Berg wrote:",
		"On Tuesday 3 March 2026, Anna Berg\nwrote:",
		"On Tuesday, Anna Berg <anna@example.org>\nwrote:",
		"Den tis 3 mars 2026 kl 10:15 skrev Anna Berg <anna@example.org>:",
		"Den tis 3 mars 2026 kl 10:15 skrev Anna Berg <\nanna@example.org>:",
		"Den 3 mars 2026 10:15 skrev Anna\nBerg <anna@example.org>:",
		"Den 2026-03-03 kl. 10:15, skrev Anna Berg:",
		"3 mars 2026 kl. 10:15 skrev Anna:",
		"tis 2026-03-03 klockan 10:15 +0100 skrev Anna Berg:",
		"Anna Berg <anna@example.org> skrev den 3 mars 2026 kl.\n10:15:",
		"Anna skrev:",
		"Anna Berg skrev 2026-03-03 10:15:",
		"Anna Berg skrev den 2026-03-03 10:15",
		"tir. 3. mar. 2026 kl. 10:15 skrev Anna Berg <anna@example.org>:",
		"ti 3.3.2026 klo 10.15 Anna Berg (anna@example.org) kirjoitti:",
		"Am 03.03.26 um 10:15 schrieb Anna Berg:",
		"Anna Berg <anna@example.org> schrieb am Di., 3. März 2026,\n10:15:",
		"Le mar. 3 mars 2026 à 10:15, Anna Berg <anna@example.org> a\nécrit\u00a0:",
		"W dniu 3.03.2026 o 10:15, Anna Berg pisze:",
		"вт, 3 мар. 2026 г. в 10:15, Anna Berg <anna@example.org>:",
		"2026年3月3日(火) 10:15 Anna Berg <anna@example.org>:",
		"Anna Berg <anna@example.org> 于2026年3月3日周二 10:15写道：",
		"2026-03-03 10:15 GMT+01:00 Anna Berg <anna@example.org>:",
		"Ar 3 Maw 2026, ysgrifennodd Anna:",
		"Anna Berg aliandika:",
		"* Anna Berg <anna@example.org> [2026-03-03 10:15]:",
		"Quoting Anna Berg <anna@example.org>:",
		"---- Anna Berg skrev ----",
		"* Anna Berg <anna@example.org> [2026-03-03 10:15]",
		"Siterer Anna Berg <anna@example.org>:",
		"Den 03.03.2026 10:15, skreiv Anna Berg:",
		"Anna Berg <anna@example.org> hat am 03.03.2026 10:15 CET geschrieben:",
		"Anna Berg <anna@example.org> skrev: (3 mars 2026 10:15:01 CET)",
		"W dniu 3.03.2026 o 10:15, Anna Berg napisał(a):",
		"Lainaus Anna <anna@example.org>:",
		"Anna Berg <anna@example.org> writes:",
		"On Tue, 3 Mar 2026 10:15:01 +0100\nAnna Berg <anna@example.org> wrote:",
		"On Tue, Mar 3, 2026 at 10:15 AM Anna Karin\nBerg <anna@example.org> wrote:",
	} {
		checkPreviews(t, makePlain, map[string]string{
			"Ja, gärna.\n\n" + attribution + "\n\n> Kommer du?\n":             "Ja, gärna.",
			"Ja, gärna\n" + attribution + "\n> Kommer du?\n":                  "Ja, gärna",
			"Vi ses 3 mars 2026 kl 10:00.\n" + attribution + "\n> När?\n":     "Vi ses 3 mars 2026 kl 10:00.",
			attribution + "\n> Kommer du?\n\nJa.\n\n> Och Bo?\nNej.":          "Ja. Nej.",
			attribution + "\n> Kommer du?\n>\n> Bo skrev:\n>> Fest på fredag": "Kommer du?",
		})
	}
}

func TestOwnLinesStay(t *testing.T) {
	for _, own := range []string{
		"I do not agree with this part:",
		"Se nedan:",
		"We agreed on the budget for 2026, but not on this part:",
		"Jag skrev till henne igår.",
		"The meeting is on 3 March 2026 at 10:15.",
		"Från: Stockholm\nTill: Göteborg\nDatum: 3 mars 2026 10:15",
		"Name: Anna\nEmail: anna@example.org\nPhone: 1\nMessage: Hello",
		"Subject: the budget\nIt is too small.",
		"As Strindberg wrote:\nIt is a pity about mankind.",
		"--- Agenda ---\nBudget",
		"--\nnot a signature",
		"Kan du svara Anna (anna@example.org) på detta, jag hinner inte före semestern:",
		"Jag skrev till Anna (anna@example.org) om detta men fick inget svar:",
		"Jag fick detta fel 2026-03-03 kl 10:15:",
		"Här är min adress för 2027:",
		"the original plan was:",
		"Hej Anna:",
		"Jag skrev fel:",
		"From: Anna <anna@example.org>\nSubject: Offert",
		"Kallelse\nFrån: Styrelsen\nDatum: 3 mars\nÄmne: Årsmöte\nVälkomna",
		"--- Original recept ---\n2 ägg",
		"Fråga Anna <anna@example.org>:",
		"Kontakta Anna Berg (anna@example.org):",
		"Felet beskrevs 2026-03-03:",
		"Vertrag unterschrieben:",
		"Skrev under avtalet 2026-03-03:",
		"Said Ali kommer 2026-03-05 14:00",
		"Jag skrev under 2026-03-03 kl 10:15.",
		"Jag skrev på avtalet 3 mars 2026 kl 10:15",
		"Resultat:\n>50 % av kunderna\n>= 3 köp",
		"Ditt paket\nFrån: Butiken\nTill: Bo Ek\nSkickat: 2026-03-03\nKod: 1234",
		"Formulär\nFrån: anna@example.org\nDatum: 2026-03-03\nJag vill ha en offert",
		"Kallelse\nTill: Alla\nFrån: Styrelsen\nDatum: 3 mars\nÄmne: Årsmöte\nVälkomna",
		"Bokning\nKund: Anna <anna@example.org>\nTid: 2026-03-03 10:15\nPlats: Lund\nPris: 500",
	} {
		want := strings.ReplaceAll(own, "\n", " ")
		checkPreviews(t, makePlain, map[string]string{own: want, "Hej\n\n" + own + "\n\n> quoted": "Hej " + want})
	}
}

func TestDoubtfulLines(t *testing.T) {
	const samsung = "-------- Originalmeddelande --------Från: Anna <anna@example.org> Datum: 2026-03-03 Ämne: Fest"
	checkPreviews(t, makePlain, map[string]string{
		"Som jag skrev:\n> Kaffe?":     "Som jag skrev:",
		"anna skrev:\n> Kaffe?\nJa.":   "Ja.",
		"Ja.\n" + samsung + "\nKaffe?": "Ja.",

		"Passar 2026-03-05 kl 14:00\nAnna <anna@example.org> writes:\n> Kaffe?": "Passar 2026-03-05 kl 14:00",
		"Ses 2026-03-05 kl 14:00 i Lund\nAnna skrev:\n> Kaffe?":                 "Ses 2026-03-05 kl 14:00 i Lund",

		"On 3/3/26 10:15, Anna wrote:\n > Kaffe?\nJa.\n > Te?\nNej.": "Ja. Nej.",
		" > Kaffe\n > eller te?\nJa.":                                "Ja.",

		"> Hur många?\n\n>50 %":      ">50 %",
		">Passar den\n>5 mars?\nJa.": "Ja.",
		"Anna skrev:\n>5 mars?\nJa.": "Ja.",

		"Ja.\n\nOn Tue, Mar 3, 2026 at 10:15 AM Anna Berg <anna@example.org\n> wrote:\n\n> Kaffe?": "Ja.",
	})
	checkPreviews(t, makeHTML, map[string]string{
		"<p>Nytt</p><p>&gt; Läs mer</p>":      "Nytt > Läs mer",
		"Anna skrev:<br>&gt; Kaffe?<br>Ja.":   "Ja.",
		"&gt; Kaffe<br>&gt; eller te?<br>Ja.": "Ja.",
		"Krav:<br>&gt;5 år<br>&gt;2 språk":    "Krav: >5 år >2 språk",

		`Adress:<blockquote style="margin:0 0 0 40px;border:none;padding:0px">Storgatan 1`: "Adress: Storgatan 1",
		`Ja.<blockquote style="border:none;border-left:solid #ccc 1pt">Kaffe?`:             "Ja.",
		`Ja.<blockquote type=cite style="border:none">Kaffe?`:                              "Ja.",
	})
}

// The author may answer below a marked quote, whatever line introduces it.
func TestAnswerBelowQuote(t *testing.T) {
	const attribution = "On Tuesday, March 3rd, 2026 at 10:15, Anna <anna@example.org> wrote:\n"
	makeReply := func(quote string) string { return makePlain("Hej\n\n" + quote + "\n\nNej.") }
	checkPreviews(t, makeReply, map[string]string{
		"----- Ursprungligt meddelande -----\n> Från: Anna\n\n> Kaffe?":     "Hej Nej.",
		"------- Original Message -------\n" + attribution + "\n\n> Kaffe?": "Hej Nej.",
		">>> Anna <anna@example.org> 2026-03-03 10:15 >>>\n> Kaffe?":        "Hej Nej.",
		attribution + "[...]\n> Kaffe?":                                     "Hej [...] Nej.",
		attribution + "\nTack!\n\n> Kaffe?":                                 "Hej Tack! Nej.",
		attribution + "| Kaffe?":                                            "Hej | Kaffe? Nej.",
	})
}

func TestLateText(t *testing.T) {
	checkPreviews(t, func(raw string) string { return raw }, map[string]string{
		makePlain("Anna skrev:\n" + strings.Repeat("> long quote\n", 5000) + "Ja."):     "Ja.",
		makeHTML("<style>" + strings.Repeat(".a{color:red}\n", 20000) + "</style>Ja."):  "Ja.",
		makeHTML(`<img src="data:image/png,` + strings.Repeat("AAAA", 80000) + `">Ja.`): "Ja.",
		makeHTML("<style>" + strings.Repeat("a{}\n", 1<<18) + "</style>Ja."):            "",
	})
}

func TestUnknownTransferEncoding(t *testing.T) {
	checkPreviews(t, func(name string) string { return "Content-Transfer-Encoding: " + name + "\n" + makePlain("Ja.") },
		map[string]string{"8-bit": "Ja.", "utf-8": "Ja."})
}

func TestEarlierMessages(t *testing.T) {
	for _, header := range []string{
		"Från: Anna Berg <anna@example.org>\nSkickat: den 3 mars 2026 10:15\nTill: Bo\nÄmne: Fest",
		"________________________________\nFrom: Anna Berg\nSent: Tuesday, March 3, 2026 10:15 AM\n" +
			"To: Bo <bo@example.org>; Cia\n<cia@example.org>\nCc: Dan\nSubject: Party\nImportance: High",
		"-----Original Message-----\nFrom: Anna [mailto:anna@example.org]\nSent: Tuesday\nTo: Bo\nSubject: Party",
		"-----Ursprungligt meddelande-----\nFrån: Anna\nSkickat: igår\nTill: Bo\nÄmne: Fest",
		"----- Original Message -----",
		"*From:* Anna Berg <anna@example.org>\n*Date:* Tuesday\n*To:* Bo\n*Subject:* Party",
		"From: Anna\nDate: Tuesday 3 March 2026 10:15\nTo: Bo\nSubject: Party",
		"Fra: Anna\nSendt: 3. mars\nTil: Bo\nEmne: Fest",
		"Lähettäjä: Anna\nLähetetty: tiistai\nVastaanottaja: Bo\nAihe: Juhlat",
		"De\u00a0: Anna\nEnvoyé\u00a0: mardi\nÀ\u00a0: Bo\nObjet\u00a0: Fête",
		"发件人：Anna\n发送时间：2026年3月3日\n收件人：Bo\n主题：聚会",
		"Nuo: Anna <anna@example.org>\nIšsiųsta: 2026 m. kovo 3 d. 10:15\nKam: Bo\nTema: Šventė",
		">>> Anna Berg <anna@example.org> 2026-03-03 10:15 >>>",
		"---------- Forwarded message ---------\nFrom: Anna <anna@example.org>\nDate: Tue\nSubject: Party\nTo: Bo",
		"-------- Vidarebefordrat meddelande --------\nÄmne: \tFest\nDatum: \tTue\nFrån: \tAnna\nTill: \tBo",
		"Begin forwarded message:\n\nFrom: Anna <anna@example.org>\nSubject: Party\nDate: 3 March 2026\nTo: Bo",
		"On 3/3/26, 10:15, \"Anna Berg\" <anna@example.org> wrote:",
	} {
		earlier := header + "\n\nKommer du?\n"
		quoted := "> " + strings.ReplaceAll(earlier, "\n", "\n> ")
		checkPreviews(t, makePlain, map[string]string{
			"Ja.\n\n" + earlier:                   "Ja.",
			"Ja.\n" + earlier:                     "Ja.",
			"\n\n" + earlier:                      "Kommer du?",
			"\n-- \nBo Ek\n\n" + earlier:          "Kommer du?",
			earlier + "\n" + header + "\n\nÄldre": "Kommer du?",
			quoted:                                "Kommer du?",
		})
	}
}

func TestPlainText(t *testing.T) {
	const signed = "-----BEGIN PGP SIGNED MESSAGE-----\nHash: SHA256\n\nHello\n- - one\n-----BEGIN PGP SIGNATURE-----\nx"
	checkPreviews(t, makePlain, map[string]string{
		"> quoted\nanswer\n> more":         "answer",
		"> only\n> quoted":                 "only quoted",
		">>>>>>>>>>>> deep":                "deep",
		"text\n-- \nSignature":             "text",
		"-- \nSignature":                   "-- Signature",
		"\n-----BEGIN PGP MESSAGE-----\nx": "",
		signed:                             "Hello - one",
		"Anna skrev:\n" + strings.Repeat("> long quote\n", 500) + "Answer": "Answer",
	})
}

func TestHTML(t *testing.T) {
	checkPreviews(t, makeHTML, map[string]string{
		"<p>One<p>Two":                                   "One Two",
		"<b>b</b>old &amp; t<i>r</i>ue":                  "bold & true",
		"<HTML><HEAD><title>no</title></HEAD><BODY>yes":  "yes",
		"<style>a > b { }</style>x<script>1<2</script>y": "x y",
		"<style>a{}":                   "",
		"a<br>b<br/>c<td>d</td>":       "a b c d",
		"a\n&gt; b":                    "a > b",
		"<pre>a\n&gt; quoted\nb</pre>": "a b",

		"<html><head><meta charset=utf-8><body><p>Your code is 4711.</p></body></html>": "Your code is 4711.",
		"<body><img src=cid:1 alt=Anna's><p>Your code is 4712.</p></body>":              "Your code is 4712.",
		"<head><title>no<body>yes":                                                    "yes",
		"<head><title>no</title><p>yes":                                               "yes",
		"<head><style>p {}</head><body>yes":                                           "yes",
		"<head><xml><o:PixelsPerInch>96</o:PixelsPerInch></head><body>yes":            "yes",
		"<svg><title>no</title><text>no</text></svg><svg/><template>no</template>yes": "yes",

		"<div style='DISPLAY : none !important'><div>no</div>no</div>yes": "yes",
		"<p hidden>no<p>yes":                                         "yes",
		"<p><span hidden>no<p>yes":                                   "yes",
		"<ul><li hidden><b>no<ul><li>no</ul><li>yes":                 "yes",
		"<table><tr><td><font hidden>no<td>yes":                      "yes",
		"<table><tr hidden><td><table><tr><td>no</table><tr><td>yes": "yes",
		"<img hidden><td><span style=visibility:hidden>no</td>yes":   "yes",
		"<tr><td style=display:none>no<td>yes":                       "yes",
		"yes<div style='display:none;max-height:0'>for phones</div>": "yes",

		// A preheader is written for the preview.
		"<span class=preheader style=display:none>Sale</span><p>Hi":    "Sale Hi",
		"<div style='display:none;max-height:0px'>Sale</div>Hi":        "Sale Hi",
		"<div style=display:none>Sale&nbsp;&zwnj;&nbsp;&zwnj;</div>Hi": "Sale Hi",
	})
}

// The preview of a long document is the same as if all of it were read.
func TestLongHTML(t *testing.T) {
	lines := strings.Repeat("<p>0123456789 12345678</p>", 1000)
	checkPreviews(t, makeHTML, map[string]string{
		lines: strings.Repeat("0123456789 12345678 ", 10)[:MaxLength-1],
		"<blockquote>" + lines + "</blockquote>Ja.": "Ja.",
	})
}

func TestHTMLReplies(t *testing.T) {
	for client, earlier := range map[string]string{
		"Gmail": `<br><div class="gmail_quote gmail_quote_container"><div class="gmail_attr">Den tis 3 mars 2026 kl
			10:15 skrev Anna &lt;<a href="mailto:anna@example.org">anna@example.org</a>&gt;:<br></div>
			<blockquote class="gmail_quote"><div>Kommer du?</div></blockquote></div>`,
		"Gmail, forwarded": `<div class="gmail_quote"><div class="gmail_attr">---------- Forwarded message ---------<br>
			Från: <b>Anna</b> &lt;anna@example.org&gt;<br>Date: tis<br>Subject: Fest<br>To: Bo<br></div><br><br>
			<div>Kommer du?</div></div>`,
		"Apple Mail": `<div><br><blockquote type="cite"><div>3 mars 2026 kl. 10:15 skrev Anna:</div><br>
			<div>Kommer du?</div></blockquote></div>`,
		"iPhone": `<div><br><blockquote type="cite">On 3 Mar 2026, at 10:15, Anna wrote:<br><br></blockquote></div>
			<blockquote type="cite"><div>` + "\ufeff" + `Kommer du?</div></blockquote>`,
		"Thunderbird": `<div class="moz-cite-prefix">Den 2026-03-03 kl. 10:15, skrev Anna
			Berg:<br> </div> <blockquote type="cite" cite="mid:a@b"><pre wrap="">Kommer du?
			</pre></blockquote><pre class="moz-signature">-- ` + "\nBo Ek</pre>",
		"Thunderbird, forwarded": `<div class="moz-forward-container"><br>-------- Forwarded Message --------
			<table><tr><th>Subject:
			</th> <td>Fest</td></tr> <tr><th>From: </th><td>Anna</td></tr></table><br>Kommer du?</div>`,
		"Outlook": `<p class=MsoNormal><o:p>&nbsp;</o:p></p><div style='border:none;border-top:solid #E1E1E1 1.0pt'>
			<p class=MsoNormal><b><span lang=SV>Fr&aring;n:</span></b><span> Anna <br><b>Skickat:</b> den 3 mars<br>
			<b>Till:</b> Bo<br><b>&Auml;mne:</b> Fest<o:p></o:p></span></p></div><p class=MsoNormal>Kommer du?</p>`,
		"Outlook on the web": `<div id="appendonsend"></div><hr><div id="divRplyFwdMsg"><font><b>From:</b> Anna<br>
			<b>Sent:</b> Tuesday<br><b>To:</b> Bo<br><b>Subject:</b> Fest</font><div>&nbsp;</div></div>Kommer du?`,
		"Yahoo": `<div class="yahoo_quoted"><div><div>On Tuesday, March 3, 2026 at 10:15:00 AM GMT+1, Anna wrote:</div>
			<div><br></div><div>Kommer du?</div></div></div>`,
		"Roundcube": `<p id="reply-intro">2026-03-03 10:15 skrev Anna:</p><blockquote><html><body>Kommer du?
			<p>Bo skrev:</p><blockquote>From the start</blockquote></body></html></blockquote>`,
	} {
		t.Run(client, func(t *testing.T) {
			checkPreviews(t, makeHTML, map[string]string{"<div>Ja.</div>" + earlier: "Ja.", earlier: "Kommer du?"})
		})
	}
	checkPreviews(t, makeHTML, map[string]string{
		`<div class=gmail_quote><div>Anna skrev:</div><blockquote>Du?</blockquote><div>Ja.</div>
			<blockquote>Bo?</blockquote>Nej.</div>`: "Ja. Nej.",
		"Ja.<br><span class=gmail_signature_prefix>--&nbsp;</span><br><div>Bo Ek</div>": "Ja.",
	})
}

func TestChoiceOfPart(t *testing.T) {
	own, page := makePlain("own"), makeHTML("<p>own")
	footer := "Content-Disposition: inline\n" + makePlain("Members mailing list\nTo leave, write to us.\n")
	image := makePart("image/png", "x")
	forwarded := "Content-Disposition: attachment\n" + makePart("message/rfc822", makePlain("forwarded"))
	file := makePart("text/plain; name=log.txt", "file")
	cases := map[string]string{
		makeMultipart("mixed", page, footer):                                         "own",
		makeMultipart("mixed", makeMultipart("related", page, image), footer):        "own",
		makeMultipart("mixed", makePlain("> own"), footer):                           "own",
		makeMultipart("mixed", makePlain("\n"), image, page):                         "own",
		makeMultipart("mixed", file, page):                                           "own",
		makeMultipart("mixed", file, image):                                          "file",
		makeMultipart("mixed", "Content-Disposition: attachment\n"+own):              "",
		makeMultipart("mixed", page, forwarded):                                      "own",
		makeMultipart("mixed", forwarded, own):                                       "own",
		makeMultipart("mixed", makePlain(""), forwarded):                             "forwarded",
		makeMultipart("alternative", makeHTML("other"), own):                         "own",
		makeMultipart("alternative", makePlain("Use HTML"), makeHTML("<img src=a>")): "Use HTML",
		makeMultipart("alternative", makePart("text/calendar", "BEGIN"), page):       "own",
		makeMultipart("signed", page, makePart("application/pgp-signature", "x")):    "own",
		makeMultipart("encrypted", makePlain("Version: 1")):                          "",
		makeMultipart("report", own, forwarded):                                      "own",

		makeMultipart("mixed", makeHTML("<p>The meeting moves to Friday.</p>"), footer):          "The meeting moves to Friday.",
		makeMultipart(`related; start="<root>"`, makeHTML("frame"), "Content-ID: <root>\n"+page): "own",
	}
	for _, placeholder := range []string{
		"", " \n\u00a0\u200b", ".", "null", "This message is in HTML.", "Your email client does not support this.",
		"Visa mejlet i din webbläsare: https://example.org/1", "https://example.org/view/1", "body { margin: 0 }",
	} {
		cases[makeMultipart("alternative", makePlain(placeholder), makeMultipart("related", page, image))] = "own"
	}
	checkPreviews(t, func(raw string) string { return raw }, cases)
}

func FuzzBuild(f *testing.F) {
	f.Add("<p>One<p title='>'>Two</p> <!-- x --> &amp; > q\n-- \n")
	f.Add("a\nOn 3/3/26 10:15, A <\na@b> wrote:\n> q\n--- Original ---\nFrom: a\nSubject: b\n<div class=gmail_quote>")
	f.Fuzz(func(t *testing.T, in string) {
		for _, raw := range []string{in, makePlain(in), makeHTML(in)} {
			got := buildPreview(t, raw)
			isLine := utf8.ValidString(got) && !strings.ContainsAny(got, "\r\n\x00")
			if !isLine || utf8.RuneCountInString(got) > MaxLength {
				t.Fatalf("got %q", got)
			}
		}
	})
}

func BenchmarkBuild(b *testing.B) {
	line := "Styrelsen har möte på fredag, och protokollet kommer i nästa vecka.\r\n"
	for name, raw := range map[string]string{
		"reply": makePlain(strings.Repeat(line, 6) + "Den 3 mars 2026 kl 10:15 skrev Anna <anna@example.org>:\r\n" +
			strings.Repeat("> "+line, 16)),
		"long":       makePlain(strings.Repeat(line, 300)),
		"newsletter": makeHTML(strings.Repeat(`<tr><td style="color:#333;font-size:14px">`+line+"</td></tr>", 300)),
	} {
		b.Run(name, func(b *testing.B) {
			x := message.Parse([]byte(raw))
			for b.Loop() {
				if _, err := Build(x, strings.NewReader(raw)); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
