package message

import (
	"time"
)

// ParseDate reads the date of a Date field leniently (RFC 5322 section 3.3
// with 4.3, asctime, RFC 3339, names of zones, missing seconds or zone). It
// reports false if there is no day, month and year in it. As RFC 5256 section
// 2.2 says, a missing time is midnight and a missing zone UTC.
func ParseDate(value []byte) (time.Time, bool) {
	d := dateParser{scanner: scanner{b: value}, day: -1, year: -1}
	for d.readToken() {
	}
	if d.day < 1 || d.day > 31 || d.month < 1 || d.year < 0 {
		return time.Time{}, false
	}
	if d.pm && d.hour < 12 {
		d.hour += 12
	} else if d.am && d.hour == 12 {
		d.hour = 0
	}
	loc := time.UTC
	if d.zone != 0 {
		loc = time.FixedZone("", d.zone)
	}
	t := time.Date(d.year, time.Month(d.month), d.day, d.hour, d.min, d.sec, 0, loc)
	if t.Day() != d.day && d.sec < 60 {
		return time.Time{}, false // 31 February
	}
	return t, true
}

type dateParser struct {
	scanner
	day, month, year int
	hour, min, sec   int
	timed, zoned     bool
	am, pm           bool
	zone             int // seconds east
}

var monthNames = [...]string{"jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"}

// zoneNames holds the offsets, in hours, of the zones of RFC 5322 section 4.3 and
// other common ones.
var zoneNames = map[string]int{
	"ut": 0, "utc": 0, "gmt": 0, "z": 0, "est": -5, "edt": -4, "cst": -6, "cdt": -5, "mst": -7, "mdt": -6,
	"pst": -8, "pdt": -7, "cet": 1, "met": 1, "cest": 2, "mest": 2, "eet": 2, "eest": 3, "wet": 0, "west": 1,
	"bst": 1, "jst": 9, "msk": 3,
}

// readToken takes in one word, number, time or zone.
func (d *dateParser) readToken() bool {
	d.skipCFWS()
	if d.i >= len(d.b) {
		return false
	}
	c := d.b[d.i]
	isSignedNumber := (c == '+' || c == '-') && d.i+1 < len(d.b) && isDigit(d.b[d.i+1])
	switch {
	case isAlpha(c):
		d.readWord()
	case isDigit(c):
		d.readNumber()
	case isSignedNumber && d.timed && !d.zoned:
		d.i++
		d.readZoneOffset(c == '-')
	default:
		d.i++
	}
	return true
}

func isAlpha(c byte) bool { return 'a' <= lower(c) && lower(c) <= 'z' }
func isDigit(c byte) bool { return '0' <= c && c <= '9' }

// readWord reads the name of a month, AM, PM or the name of a zone. It skips any other word.
func (d *dateParser) readWord() {
	// No name of a zone has five letters, and three identify a month.
	var buf [5]byte
	word := buf[:0]
	for d.i < len(d.b) && isAlpha(d.b[d.i]) {
		if len(word) < len(buf) {
			word = append(word, lower(d.b[d.i]))
		}
		d.i++
	}
	if d.month == 0 {
		d.month = findMonth(word)
	}
	if !d.timed {
		return
	}
	switch string(word) {
	case "am":
		d.am = true
	case "pm":
		d.pm = true
	}
	if hours, ok := zoneNames[string(word)]; ok && !d.zoned {
		d.zone = hours * 3600
		// "GMT+0100" gives the offset after the name.
		d.zoned = !d.isNextByte('+') && !d.isNextByte('-')
	}
}

// findMonth returns the number of the month with whose abbreviation a word begins, or 0.
func findMonth(word []byte) int {
	if len(word) < 3 {
		return 0
	}
	for i, name := range monthNames {
		if string(word[:3]) == name {
			return i + 1
		}
	}
	return 0
}

// readDigits parses up to nine digits and skips any more.
func (d *dateParser) readDigits() (v, n int) {
	for d.i < len(d.b) && isDigit(d.b[d.i]) {
		if n < 9 {
			v = v*10 + int(d.b[d.i]-'0')
		}
		n++
		d.i++
	}
	return v, n
}

func (d *dateParser) readNumber() {
	v, n := d.readDigits()
	if n <= 2 && !d.timed {
		// RFC 5322 section 4.3 allows comments around the colons.
		end := d.i
		d.skipCFWS()
		if d.isNextByte(':') {
			d.readTime(v)
			return
		}
		d.i = end
	}
	switch {
	case n == 4 && d.isNextByte('-') && d.year < 0 && d.day < 0:
		// RFC 3339: year, month, day.
		d.i++
		month, _ := d.readDigits()
		if !d.isNextByte('-') || month > 12 {
			return
		}
		d.i++
		day, _ := d.readDigits()
		d.year = v
		d.month = month
		d.day = day
		if d.isNextByte('T') || d.isNextByte('t') {
			d.i++
		}
	case n <= 2 && d.day < 0:
		d.day = v
	case n <= 5 && d.year < 0 && d.day >= 0 && d.month > 0:
		// RFC 5322 section 4.3.
		switch {
		case n <= 2 && v < 50:
			v += 2000
		case n <= 3:
			v += 1900
		}
		d.year = v
	}
}

func (d *dateParser) readTime(hour int) {
	d.i++
	d.skipCFWS()
	min, n := d.readDigits()
	sec, end := 0, d.i
	d.skipCFWS()
	if n > 0 && d.isNextByte(':') {
		d.i++
		d.skipCFWS()
		sec, _ = d.readDigits()
		if d.isNextByte('.') { // fractions, RFC 3339
			d.i++
			d.readDigits()
		}
	} else {
		d.i = end
	}
	d.timed = true
	if hour <= 24 && min < 60 && sec <= 60 {
		d.hour = hour
		d.min = min
		d.sec = sec
	}
}

func (d *dateParser) readZoneOffset(west bool) {
	v, n := d.readDigits()
	if d.isNextByte(':') {
		d.i++
		m, _ := d.readDigits()
		v = v*100 + m
	} else if n <= 2 {
		v *= 100
	}
	d.zoned = true
	s := v/100*3600 + v%100*60
	if s > 24*3600 {
		return // no such zone: UTC
	}
	if west {
		s = -s
	}
	d.zone = s
}
