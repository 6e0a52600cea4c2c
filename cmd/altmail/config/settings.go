package config

import (
	"bytes"
	"cmp"
	"encoding"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"unicode"

	"github.com/pelletier/go-toml/v2"

	"altmail.se/altmail/frontend/provider/provision/spelling"
)

// Setting describes one key of Config.
type Setting struct {
	Key     string // section.name, or a name alone
	Comment string
	// Shared is set for a setting of the whole cluster, which a node's file may override.
	// The others, tagged scope:"node" or in a section so tagged, are only in the file.
	Shared bool
	// Secret is set if the value may contain an access key, and so is not logged, mailed or listed.
	Secret bool
	// Internal is set for a key that only the demo and the tests need, which run the real program.
	// It is listed only where it has been set, and any release may change it.
	Internal bool
	// SectionComment explains the section that the key is in.
	SectionComment string

	index []int
}

// ListSettings returns all settings in the order of the file. The caller must not modify them.
var ListSettings = sync.OnceValue(func() (all []Setting) {
	add := func(section, f reflect.StructField, index []int) {
		name, _, _ := strings.Cut(f.Tag.Get("toml"), ",")
		if name == "" || name == "-" {
			return
		}
		all = append(all, Setting{
			Key:            strings.TrimPrefix(section.Tag.Get("toml")+"."+name, "."),
			Comment:        f.Tag.Get("comment"),
			Shared:         cmp.Or(f.Tag.Get("scope"), section.Tag.Get("scope")) != "node",
			Secret:         f.Tag.Get("secret") != "",
			Internal:       f.Tag.Get("internal") != "",
			SectionComment: section.Tag.Get("comment"),
			index:          index,
		})
	}
	for top := range reflect.TypeFor[Config]().Fields() {
		if top.Type.Kind() != reflect.Struct {
			add(reflect.StructField{}, top, top.Index)
			continue
		}
		for f := range top.Type.Fields() {
			add(top, f, slices.Concat(top.Index, f.Index))
		}
	}
	return all
})

// FindSetting returns the setting of a key. The error suggests similar keys.
func FindSetting(key string) (Setting, error) {
	var similar []string
	best := max(len(key)/4, 2) + 1 // a key that is farther away is not suggested
	for _, s := range ListSettings() {
		if s.Key == key {
			return s, nil
		}
		if s.Internal {
			continue
		}
		d := s.measureDistance(key)
		if d < best {
			best, similar = d, nil
		}
		if d == best {
			similar = append(similar, s.Key)
		}
	}
	if len(similar) > 0 {
		return Setting{}, fmt.Errorf("there is no setting %.80q; did you mean %s?", key, strings.Join(similar, " or "))
	}
	return Setting{}, fmt.Errorf("there is no setting %.80q; altmail config show lists them", key)
}

// measureDistance returns how far a mistyped key is from the setting's key, in edits. The name of
// its section matches fully, and a wrong or missing section counts as one edit.
func (s Setting) measureDistance(key string) int {
	section, name := s.SplitKey()
	if key == section {
		return 0
	}
	distance := spelling.CountEdits(key, s.Key)
	typedName := key[strings.IndexByte(key, '.')+1:]
	if edits := spelling.CountEdits(typedName, name); edits <= len(name)/3 {
		return min(distance, edits+1)
	}
	return distance
}

// NeedsRestart reports whether a change in a node's file needs a restart, and not only a reload.
func (s Setting) NeedsRestart() bool { return !s.Shared && s.Key != "intended_overrides" }

// SplitKey returns the two parts of the key. The section is empty for a key at the top of the file.
func (s Setting) SplitKey() (section, name string) {
	if section, name, ok := strings.Cut(s.Key, "."); ok {
		return section, name
	}
	return "", s.Key
}

func (c *Config) findField(s Setting) reflect.Value {
	return reflect.ValueOf(c).Elem().FieldByIndex(s.index)
}

// Get returns a setting's value as TOML.
func (c *Config) Get(s Setting) string {
	var b strings.Builder
	doc := map[string]any{"v": c.findField(s).Interface()}
	if err := toml.NewEncoder(&b).SetTablesInline(true).Encode(doc); err != nil {
		panic(err) // the types of Config are fixed
	}
	return strings.TrimSpace(strings.TrimPrefix(b.String(), "v = "))
}

// maxValue bounds the text of one value, in bytes.
const maxValue = 16 << 10

// Set gives a shared setting a value: TOML, or text without quotes, with commas between the
// elements of a list. It checks the value's type; Check does the rest.
func (c *Config) Set(s Setting, text string) error {
	text = strings.TrimSpace(text)
	if len(text) > maxValue {
		return fmt.Errorf("%s: the value is longer than %d bytes", s.Key, maxValue)
	}
	field := c.findField(s)
	isList := field.Kind() == reflect.Slice
	words, err := s.splitValue(text, isList)
	if err != nil {
		return err
	}
	value := reflect.New(field.Type()).Elem()
	if isList {
		value = reflect.MakeSlice(field.Type(), len(words), len(words))
	}
	for i, word := range words {
		into := value
		if isList {
			into = value.Index(i)
		}
		if err := parseValue(into, word); err != nil {
			return fmt.Errorf("%s: %w", s.Key, err)
		}
	}
	field.Set(value) // lists are replaced, so copies of c keep theirs
	if s.Key == "inbound.trusted" {
		c.Inbound.TrustedByDefault = false
	}
	return nil
}

// splitValue returns the elements of a value without their quotes. A value that is no list has one.
func (s Setting) splitValue(text string, isList bool) ([]string, error) {
	var doc struct{ V any }
	looksLikeTOML := text != "" && strings.Contains(`"'[`, text[:1])
	if !looksLikeTOML || toml.Unmarshal([]byte("V = "+text), &doc) != nil {
		if !isList {
			return []string{text}, nil
		}
		return strings.FieldsFunc(text, func(r rune) bool { return r == ',' || unicode.IsSpace(r) }), nil
	}
	elements, gotList := doc.V.([]any)
	if !gotList {
		return []string{fmt.Sprint(doc.V)}, nil
	}
	if !isList {
		return nil, fmt.Errorf("%s takes one value, not a list", s.Key)
	}
	var words []string
	for _, e := range elements {
		words = append(words, fmt.Sprint(e))
	}
	return words, nil
}

func isUnprintable(r rune) bool { return !unicode.IsPrint(r) || r == unicode.ReplacementChar }

func parseValue(into reflect.Value, text string) error {
	if u, ok := into.Addr().Interface().(encoding.TextUnmarshaler); ok {
		return u.UnmarshalText([]byte(text))
	}
	switch into.Kind() {
	case reflect.Bool:
		if text != "true" && text != "false" {
			return fmt.Errorf("%.80q is not true or false", text)
		}
		into.SetBool(text == "true")
	case reflect.String:
		if strings.ContainsFunc(text, isUnprintable) {
			return errors.New("the value contains a control character or is not UTF-8")
		}
		into.SetString(text)
	default:
		n, err := strconv.ParseInt(text, 10, into.Type().Bits())
		if err != nil {
			return fmt.Errorf("%.80q is not a whole number", text)
		}
		into.SetInt(n)
	}
	return nil
}

// FormatPlain returns a value of Get in the form without quotes that Set accepts.
func FormatPlain(value string) string {
	var doc struct{ V any }
	if toml.Unmarshal([]byte("V = "+value), &doc) != nil {
		return value
	}
	elements, isList := doc.V.([]any)
	if !isList {
		return fmt.Sprint(doc.V)
	}
	var words []string
	for _, e := range elements {
		word, ok := e.(string)
		if !ok || strings.ContainsAny(word, ", ") {
			return value
		}
		words = append(words, word)
	}
	return strings.Join(words, ",")
}

// These are the origins of a value.
const (
	FromDefault = "default"
	FromCluster = "cluster"
	FromFile    = "file"
)

// Origin returns where a setting's value comes from.
func (c *Config) Origin(s Setting) string { return cmp.Or(c.origins[s.Key], FromDefault) }

// recordFileKeys records which settings the text of a file has.
func (c *Config) recordFileKeys(text []byte) error {
	var doc map[string]any
	if err := toml.Unmarshal(text, &doc); err != nil {
		return err
	}
	keys := map[string]bool{}
	for name, v := range doc {
		keys[strings.ToLower(name)] = true // the decoder ignores case
		table, _ := v.(map[string]any)
		for inner := range table {
			keys[strings.ToLower(name+"."+inner)] = true
		}
	}
	if keys[AuditKeepKey] {
		return errAuditKeepInFile
	}
	c.origins = map[string]string{}
	for _, s := range ListSettings() {
		if keys[s.Key] {
			c.origins[s.Key] = FromFile
		}
	}
	return nil
}

// RemoveOverride gives a shared setting its default, and keeps Encode from writing it.
func (c *Config) RemoveOverride(s Setting) {
	c.findField(s).Set(Default().findField(s))
	c.origins = maps.Clone(c.origins)
	delete(c.origins, s.Key)
	if s.Key == "inbound.trusted" {
		c.Inbound.TrustedByDefault = true
	}
}

// Merge returns c with the cluster's settings, except those that its file overrides. It also
// leaves out those that do not fit this node, and returns the reasons by key.
func (c *Config) Merge(cluster map[string]string) (*Config, map[string]error) {
	refused := map[string]error{}
	// In this order, a setting follows those that it needs.
	var keys []string
	for _, key := range slices.Sorted(maps.Keys(cluster)) {
		if s, err := FindSetting(key); err != nil || !s.Shared {
			refused[key] = errors.New("this version does not know it; upgrade the node")
			continue
		}
		keys = append(keys, key)
	}
	if merged, err := c.mergeKeys(cluster, keys...); err == nil {
		return merged, refused
	}

	// Some setting does not fit, so take them one by one.
	merged := c
	for _, key := range keys {
		next, err := merged.mergeKeys(cluster, key)
		if err != nil {
			refused[key] = err
			continue
		}
		merged = next
	}
	return merged, refused
}

// mergeKeys returns a checked copy of c with the cluster's values for keys, except those that its
// file overrides.
func (c *Config) mergeKeys(cluster map[string]string, keys ...string) (*Config, error) {
	next := *c
	next.origins = map[string]string{}
	maps.Copy(next.origins, c.origins)
	for _, key := range keys {
		s, err := FindSetting(key)
		if err != nil {
			return nil, err
		}
		if c.Origin(s) == FromFile {
			continue
		}
		if err := next.Set(s, cluster[key]); err != nil {
			return nil, err
		}
		next.origins[key] = FromCluster
	}
	if err := next.Check(); err != nil {
		return nil, err
	}
	return &next, nil
}

// Reload reads the file again. The result has the file's overrides of shared settings, but the
// node's own settings of c; restart lists those of them that the file has changed.
func (c *Config) Reload() (next *Config, restart []string, err error) {
	next, err = Load(c.path)
	if err != nil {
		return nil, nil, err
	}
	for _, s := range ListSettings() {
		if s.NeedsRestart() && next.Get(s) != c.Get(s) {
			next.findField(s).Set(c.findField(s))
			next.origins[s.Key] = c.origins[s.Key]
			restart = append(restart, s.Key)
		}
	}
	if err := next.Check(); err != nil {
		return nil, nil, fmt.Errorf("%s: %w, unless the node restarts", c.path, err)
	}
	return next, restart, nil
}

// FormatFile returns a TOML file with the line that format returns for each setting, in its
// section. With comments, each section and setting is explained.
func FormatFile(comments bool, format func(s Setting, name string) string) []byte {
	var b bytes.Buffer
	explain := func(comment string) {
		if comments && comment != "" {
			fmt.Fprintf(&b, "# %s\n", comment)
		}
	}
	current := ""
	for _, s := range ListSettings() {
		section, name := s.SplitKey()
		line := format(s, name)
		if line == "" {
			continue
		}
		if section != current {
			current = section
			b.WriteByte('\n')
			explain(s.SectionComment)
			fmt.Fprintf(&b, "[%s]\n", section)
		}
		explain(s.Comment)
		b.WriteString(line + "\n")
	}
	return b.Bytes()
}

const fileHeading = `# A setting that is commented out belongs to the whole cluster: change it with
# altmail config set SECTION.NAME VALUE. Setting it here overrides that on this node.

`

// Encode writes the configuration as a file. A shared setting is commented out, unless it
// comes from a file or differs from its default.
func (c *Config) Encode() []byte {
	defaults := Default()
	formatLine := func(s Setting, name string) string {
		value := c.Get(s)
		unchanged := value == defaults.Get(s)
		switch {
		case s.Internal && unchanged && c.Origin(s) != FromFile:
			return ""
		case s.Shared && unchanged && c.Origin(s) != FromFile:
			name = "# " + name
		}
		return name + " = " + value
	}
	return append([]byte(fileHeading), FormatFile(true, formatLine)...)
}
