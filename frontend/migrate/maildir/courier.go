package maildir

import (
	"errors"
	"io"
	"io/fs"
	"math"
	"path/filepath"
	"strings"
)

// maxKeywordFile bounds the keyword file of one message.
const maxKeywordFile = 32 << 10

// courierKeywords returns the keywords of the current folder by base name. Courier
// keeps them in the file ":list" and in updates named ".N.base" and "base". The update
// without a number is the newest; otherwise the highest number is.
// With an error it returns the keywords that it has read so far.
func (s *Source) courierKeywords() (map[string][]string, error) {
	dir := filepath.Join(s.dir, "courierimapkeywords")
	files, err := s.tree.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	out := map[string][]string{}
	newest := map[string]uint64{}
	if err := s.tree.Parse(dir+"/:list", func(r io.Reader) error { return parseCourierList(r, out) }); err != nil {
		return out, err
	}
	for _, f := range files {
		n, base := uint64(math.MaxUint64), f.Name()
		if rest, ok := strings.CutPrefix(base, "."); ok {
			n, rest = leadingNumber(rest)
			base = strings.TrimPrefix(rest, ".")
		}
		if base == ":list" || n < newest[base] {
			continue
		}
		newest[base] = n
		if err := s.tree.Parse(dir+"/"+f.Name(), func(r io.Reader) error {
			b, err := io.ReadAll(io.LimitReader(r, maxKeywordFile))
			out[base] = strings.Fields(string(b))
			return err
		}); err != nil {
			return out, err
		}
	}
	return out, nil
}

// parseCourierList reads one keyword per line, an empty line, and lines of the form
// "base:0 2" that refer to the keywords by position.
func parseCourierList(r io.Reader, out map[string][]string) error {
	var words []string
	sc := newLineScanner(r)
	for sc.Scan() && sc.Text() != "" {
		words = append(words, sc.Text())
	}
	for sc.Scan() {
		base, list, _ := strings.Cut(sc.Text(), ":")
		for field := range strings.FieldsSeq(list) {
			n, ok := parseNumber(field)
			if !ok || int64(n) >= int64(len(words)) {
				return ErrFormat
			}
			out[base] = append(out[base], words[n])
		}
	}
	return sc.Err()
}
