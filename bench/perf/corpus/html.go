package corpus

import "strings"

// Markup snippets. Spaces, which are preserved, separate tokens that are short enough
// for a quoted-printable line.
const (
	htmlOpen = `<!DOCTYPE html> <html> <head> <meta http-equiv="Content-Type" content="text/html"> ` +
		`<style type="text/css"> body { margin: 0; padding: 0; font-family: Arial, sans-serif; font-size: 14px; } ` +
		`table { border-collapse: collapse; } .btn { background: #1a6fb0; color: #ffffff; padding: 10px 18px; } ` +
		`@media only screen and (max-width: 600px) { .col { width: 100% !important; display: block; } } ` +
		`</style> </head> <body bgcolor="#f2f4f5"> <table width="100%" cellpadding="0" cellspacing="0" role="presentation">`
	htmlRow = `<tr> <td class="col" align="left" valign="top" style="padding: 12px 24px; font-size: 14px; line-height: 21px;` +
		` color: #333333; border-bottom: 1px solid #dddddd;">`
	htmlRowEnd = `</td> </tr>`
	htmlPara   = `<p style="margin: 0 0 14px 0; font-family: Arial, sans-serif; color: #222222;">`
	htmlSpan   = `<span style="font-size: 12.0pt; font-family: Calibri, sans-serif; mso-fareast-language: EN-US">`
	htmlLink   = `<a class="btn" target="_blank" style="color: #1a6fb0; text-decoration: none;" href="https://`
	htmlImage  = `<img border="0" alt="" style="display: block; max-width: 100%; height: auto;" width="`
	htmlClose  = `</table> </body> </html>`
)

// snippet is markup as tokens in plain and in quoted-printable.
type snippet [2][]string

func newSnippet(s string) snippet {
	plain := strings.Fields(s)
	qp := make([]string, len(plain))
	for i, t := range plain {
		qp[i] = string(encode(t, utf8QP))
	}
	return snippet{plain, qp}
}

var (
	snipOpen, snipRow, snipRowEnd = newSnippet(htmlOpen), newSnippet(htmlRow), newSnippet(htmlRowEnd)
	snipPara, snipSpan            = newSnippet(htmlPara), newSnippet(htmlSpan)
	snipLink, snipImage           = newSnippet(htmlLink), newSnippet(htmlImage)
	snipClose                     = newSnippet(htmlClose)
)

// writeSnippet writes a snippet; in plain text lines break between its tokens too.
func (p *pen) writeSnippet(s snippet) {
	tokens := s[0]
	if p.form != utf8Plain {
		tokens = s[1]
	}
	for i, t := range tokens {
		if i > 0 {
			p.space()
		}
		p.writeRaw(t)
	}
}

func (p *pen) space() {
	if p.form == utf8Plain && p.col > 100 {
		p.newline()
		return
	}
	p.breakLineIfFull(2) // never the last byte of a line, RFC 2045 section 6.7 rule 3
	p.b = append(p.b, ' ')
	p.col++
}

// writeHTML writes a page of about size bytes, with rows of text, links with long
// identifiers, and remote images.
func (p *pen) writeHTML(size int) {
	p.writeSnippet(snipOpen)
	p.newline()
	for len(p.b)+700 < size {
		p.writeSnippet(snipRow)
		for range p.r.between(1, 3) {
			p.writeSnippet(snipPara)
			if p.r.n(2) == 0 {
				p.writeSnippet(snipSpan)
				p.writeSentence()
				p.writeRaw("</span>")
			}
			p.writeSentence()
			p.writeRaw("</p>")
			p.newline()
		}
		switch p.r.n(4) {
		case 0, 1:
			p.writeSnippet(snipLink)
			p.writeRaw(pick(&p.r, p.v.asciiHosts()))
			p.writeRaw("/c/")
			for range p.r.between(1, 2) {
				p.writeRaw(p.token(32))
			}
			p.writeRaw(`">`)
			p.writeWord(p.v.caps[p.form].get(p.topic[0]))
			p.writeRaw("</a>")
		case 2:
			p.writeSnippet(snipImage)
			p.writeRaw(`600" src`)
			if p.form == utf8Plain {
				p.writeRaw("=")
			} else {
				p.writeRaw("=3D")
			}
			p.writeRaw(`"https://`)
			p.writeRaw(pick(&p.r, p.v.asciiHosts()))
			p.writeRaw("/i/" + p.token(28) + `.png">`)
		}
		p.writeSnippet(snipRowEnd)
		p.newline()
	}
	p.writeSnippet(snipClose)
	p.newline()
}
