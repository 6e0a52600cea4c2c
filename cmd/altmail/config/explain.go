package config

import (
	"fmt"
	"strings"

	"github.com/pelletier/go-toml/v2"
)

// explainDecodeError describes a decoding error in terms of the file, not of Go types.
func explainDecodeError(text string, err *toml.DecodeError) string {
	reason := strings.TrimPrefix(err.Error(), "toml: ")
	lines := strings.Split(text, "\n")
	row, _ := err.Position()
	if row < 1 || row > len(lines) {
		return reason
	}
	key, value, _ := strings.Cut(lines[row-1], "=")
	value, _, _ = strings.Cut(value, " #")
	key, value = strings.TrimSpace(key), strings.TrimSpace(value)
	name := key
	if len(err.Key()) > 0 {
		name = strings.Join(err.Key(), ".")
	}
	malformed := toml.Unmarshal([]byte("k = "+value), new(map[string]any)) != nil
	wantsText := malformed || strings.HasSuffix(reason, "of type string")
	switch {
	case value == "":
		return reason
	case strings.HasSuffix(reason, "of type []string") && value[0] != '[':
		return fmt.Sprintf("%s is a list: %s = [%q]", name, key, strings.Trim(value, `"'`))
	case strings.HasSuffix(reason, "of type int"):
		return name + " is a whole number, without quotes"
	case strings.HasSuffix(reason, "of type bool"):
		return name + " is true or false, without quotes"
	case wantsText && !strings.ContainsAny(value, `"'[{`):
		return fmt.Sprintf("a text needs quotes: %s = %q", key, value)
	}
	return reason
}
