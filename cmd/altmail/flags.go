package main

import (
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
)

// checkFlags refuses a command line of which a part would have no effect (H26). Beside kong's
// xor and enum, a flag can have these tags:
//
//	needs:"a,b"     It has an effect only together with --a or --b.
//	excludes:"a,b"  It has no effect together with --a or --b.
//	positive:""     Its value must be above 0, because 0 stands for an omitted flag.
func checkFlags(ctx *kong.Context) error {
	var given []string
	for _, p := range ctx.Path {
		if p.Flag != nil {
			given = append(given, p.Flag.Name)
		}
	}
	for _, p := range ctx.Path {
		var err error
		switch {
		case p.Flag != nil:
			err = checkFlag(p.Flag, given)
		case p.Positional != nil && !p.Positional.Required:
			err = checkValue(p.Positional)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// checkFlag checks a flag's value, and its relation to the given flags.
func checkFlag(f *kong.Flag, given []string) error {
	isGiven := func(name string) bool { return slices.Contains(given, name) }
	needed := listNamedFlags(f, "needs")
	if len(needed) > 0 && !slices.ContainsFunc(needed, isGiven) {
		return fmt.Errorf("--%s needs --%s", f.Name, strings.Join(needed, " or --"))
	}
	for _, name := range listNamedFlags(f, "excludes") {
		if isGiven(name) {
			return fmt.Errorf("--%s cannot be used with --%s", f.Name, name)
		}
	}
	return checkValue(f.Value)
}

// listNamedFlags returns the names in one of a flag's tags.
func listNamedFlags(f *kong.Flag, tag string) []string {
	return strings.FieldsFunc(f.Tag.Get(tag), func(r rune) bool { return r == ',' })
}

// checkValue refuses a value that the command would take for an omitted one. Otherwise an unset
// shell variable in --account "$A" would select all accounts. A flag for which the empty string
// has a meaning is a pointer.
func checkValue(v *kong.Value) error {
	if v.Target.Kind() == reflect.String && v.Target.IsZero() {
		return fmt.Errorf("%s must not be empty", v.ShortSummary())
	}
	isNegative := v.Target.CanInt() && v.Target.Int() < 0
	if v.Tag.Has("positive") && (v.Target.IsZero() || isNegative) {
		return fmt.Errorf("%s must be above 0; omit it to get the default", v.ShortSummary())
	}
	return nil
}
