package preview

import (
	"slices"
	"strings"
	"unicode"
)

// fieldKinds is a set of the kinds of field in the header that Outlook and others put before an
// earlier message.
type fieldKinds uint8

const (
	fieldFrom fieldKinds = 1 << iota
	fieldSent
	fieldDate
	fieldSubject
	fieldOther
)

// fieldLabels maps the labels of such fields, in lower case, to their kinds.
var fieldLabels = func() map[string]fieldKinds {
	labels := map[string]fieldKinds{}
	for kind, list := range map[fieldKinds]string{
		fieldFrom: "from,från,fra,frá,lähettäjä,saatja,von,van,de,da,od,feladó,kimden,de la,nuo,no,από,от,від," +
			"发件人,寄件者,差出人,보낸 사람",
		fieldSent: "sent,skickat,sendt,lähetetty,saadetud,gesendet,verzonden,envoyé,enviado,enviado el,enviada," +
			"enviada em,inviato,wysłano,odesláno,elküldve,gönderildi,nosūtīts,išsiųsta,trimis,στάλθηκε," +
			"отправлено,надіслано,发送时间,寄件日期,送信日時,보낸 날짜",
		fieldSubject: "subject,ämne,emne,efni,aihe,teema,betreff,onderwerp,objet,sujet,asunto,assunto,oggetto,temat," +
			"předmět,tárgy,konu,subiect,tema,tēma,θέμα,тема,主题,主旨,件名,제목",
		fieldDate: "date,datum,dato,päivämäärä,päiväys,fecha,data,дата,日期",
		fieldOther: "to,till,til,vastaanottaja,an,aan,à,pour,para,a,do,komu,кому,收件人,宛先,받는 사람," +
			"cc,bcc,kopia,kopi,kopio,kopie,копия,抄送," +
			"reply-to,reply to,svara till,importance,prioritet,attachments,bifogade filer,organization",
	} {
		for label := range strings.SplitSeq(list, ",") {
			labels[label] = kind
		}
	}
	return labels
}()

const (
	// maxLabel is the length in bytes of the longest label, with any decoration.
	maxLabel = 32
	// maxHeaderLines bounds the lines of a header that are examined.
	maxHeaderLines = 24
	// maxFieldLines bounds the lines of one field, such as a wrapped list of recipients.
	maxFieldLines = 6
	// maxBannerWords and maxIntroductionWords bound the words of a line that announces a message.
	maxBannerWords       = 8
	maxIntroductionWords = 4
)

// cutLabel returns the label of a line such as "From: Anna" or "*From:* Anna" in lower case, or "".
func cutLabel(line string) string {
	start := line[:min(len(line), maxLabel)]
	end := strings.IndexByte(start, ':')
	if wide := strings.Index(start, "："); wide >= 0 && (end < 0 || wide < end) {
		end = wide
	}
	if end < 0 || strings.HasPrefix(line, ">") {
		return ""
	}
	label := strings.Trim(trimLine(start[:end]), "* ")
	if strings.ContainsFunc(label, unicode.IsDigit) {
		return ""
	}
	return strings.ToLower(label)
}

// measureEarlierHeader returns how many lines at the start introduce an earlier message that has no
// quote marks, or 0.
func measureEarlierHeader(lines []string) int {
	lines = lines[:min(len(lines), maxHeaderLines)]
	if isBanner(lines[0]) && announcesMessage(lines[0]) {
		rest := skipBlankLines(lines[1:])
		fields, _ := measureKnownFields(rest)
		return len(lines) - len(rest) + fields
	}
	if isRunTogetherHeader(lines[0]) || isGroupWiseHeader(lines[0]) {
		return 1
	}
	// Contact forms, notices and tickets have such fields too, but not all of them.
	n, kinds := measureKnownFields(lines)
	hasAll := func(want fieldKinds) bool { return kinds&want == want }
	if !hasAll(fieldFrom | fieldSubject) {
		return 0
	}
	hasAddress := slices.ContainsFunc(lines[:n], func(line string) bool { return strings.Contains(line, "@") })
	// Outlook for Mac may write no address, but has the date in the second line.
	isOutlookOrder := fieldLabels[cutLabel(lines[1])] == fieldDate && hasAll(fieldOther)
	if hasAll(fieldSent) || hasAll(fieldDate) && hasAddress || isOutlookOrder {
		return n
	}
	return 0
}

// isGroupWiseHeader reports whether a line is one such as ">>> Anna 2026-03-03 10:15 >>>".
func isGroupWiseHeader(line string) bool {
	line = strings.TrimSpace(line)
	if len(line) > maxAttribution || !strings.HasPrefix(line, ">>> ") || !strings.HasSuffix(line, " >>>") {
		return false
	}
	s := findSigns(line)
	return s.date && s.time
}

// isRunTogetherHeader reports whether a line is a banner with a header right behind it, as Samsung's
// client writes in plain text.
func isRunTogetherHeader(line string) bool {
	if !strings.HasPrefix(line, "----") {
		return false
	}
	title, rest, _ := strings.Cut(strings.TrimLeft(line, "-"), "----")
	return fieldLabels[cutLabel(strings.TrimLeft(rest, "- "))] == fieldFrom && announcesMessage(title)
}

// measureKnownFields returns how many lines at the start are fields with known labels, and the kinds
// of those fields.
func measureKnownFields(lines []string) (n int, kinds fieldKinds) {
	for i, line := range lines {
		kind := fieldLabels[cutLabel(line)]
		isRepeated := kind != fieldOther && kinds&kind != 0
		if isRepeated || kind == 0 && (i == 0 || i-n >= maxFieldLines) {
			break
		}
		if kind == 0 && isBlank(line) && kinds&fieldSubject != 0 {
			break
		}
		if kind != 0 {
			kinds |= kind
			n = i + 1
		}
	}
	return n, kinds
}

// isBanner reports whether a line is a text between dashes, such as "-----Original Message-----".
func isBanner(line string) bool {
	line = strings.TrimSpace(line)
	return strings.HasPrefix(line, "--") && strings.HasSuffix(line, "--") && strings.Trim(line, "- ") != ""
}

// announcements lists how mail clients announce an original or forwarded message, in lower case.
var announcements = []string{
	"original", "forwarded", "reply message", "ursprunglig", "vidarebefordra", "vidaresänt", "opprinnelig",
	"oprindelig", "videresend", "alkuperäinen", "välitetty", "lähetetty viesti", "ursprüngliche", "weitergeleitete",
	"oorspronkelijk", "doorgestuurd", "d'origine", "transféré", "réexpédié", "reenviado", "inoltrato",
	"oryginalna", "исходное", "пересылаемое", "原始邮件",
}

// messageNouns lists what the announcements call a message, in lower case.
var messageNouns = []string{
	"messag", "mail", "meddel", "mejl", "brev", "melding", "besked", "viesti", "nachricht", "bericht", "mensa",
	"wiadomość", "сообщение", "邮件",
}

// announcesMessage reports whether a line is one such as "Begin forwarded message:".
func announcesMessage(line string) bool {
	if len(line) > maxAttribution || len(strings.Fields(line)) > maxBannerWords {
		return false
	}
	line = strings.ToLower(line)
	return containsOneOf(line, announcements) && containsOneOf(line, messageNouns)
}

// isIntroduction reports whether a line ends in a colon and does nothing but announce a message.
func isIntroduction(line string) bool {
	return endsInColon(line) && announcesMessage(line) && len(strings.Fields(line)) <= maxIntroductionWords
}

// trimIntroduction removes a line that only announces an earlier message from the end of the lines
// before its header.
func trimIntroduction(lines []string) []string {
	lines = trimBlankLines(lines)
	if len(lines) == 0 {
		return nil
	}
	last := lines[len(lines)-1]
	if isBanner(last) || isIntroduction(last) {
		return lines[:len(lines)-1]
	}
	return lines
}
