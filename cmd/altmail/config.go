package main

import (
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"altmail.se/altmail/cmd/altmail/adminclient"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/cmd/altmail/exit"
	"altmail.se/altmail/cmd/altmail/server/settings"
	"altmail.se/altmail/frontend/admin/adminpb"
)

// configCmd groups the config commands.
type configCmd struct {
	Set    configSetCmd    `cmd:"" help:"Change settings on all nodes, without a restart. Exits 3 if a node keeps another value."`
	Get    configGetCmd    `cmd:"" help:"Print the value of a setting on this node."`
	Unset  configUnsetCmd  `cmd:"" help:"Give settings of the cluster their defaults."`
	Show   configShowCmd   `cmd:"" help:"Print all values in effect on this node, and where each comes from."`
	Check  configCheckCmd  `cmd:"" help:"Check that the node can start: settings, files, certificate, ports and names."`
	Sample configSampleCmd `cmd:"" help:"Print a file that explains every setting."`
}

type configSetCmd struct {
	configFlag
	jsonFlag
	Pairs []string `arg:"" name:"key value" sep:"none" help:"A key such as limits.message_size, and its value; further pairs change with it. A list has commas between its elements. The value - is read from standard input."`
}

// quoteValues quotes the values of config set that begin with a hyphen, so that they are not
// taken for flags. A flag of the command in that place stays one.
func quoteValues(args []string) []string {
	if len(args) < 2 || args[0] != "config" || args[1] != "set" {
		return args
	}
	args = slices.Clone(args)
	for i := 3; i < len(args); i++ {
		v := args[i]
		looksLikeShortFlag := len(v) > 1 && v[0] == '-' && v[1] != '-'
		followsFlag := strings.HasPrefix(args[i-1], "-")
		if looksLikeShortFlag && v != "-h" && !followsFlag {
			args[i] = strconv.Quote(v)
		}
	}
	return args
}

func (c *configSetCmd) Run(e *env) error {
	if len(c.Pairs)%2 != 0 {
		return exit.Errorf(exit.Usage, "each key needs one value, as in: "+
			"altmail config set limits.message_size 20MiB; a list is a,b and an empty value is ''")
	}
	values := map[string]string{}
	for pair := range slices.Chunk(c.Pairs, 2) {
		key, value := pair[0], pair[1]
		if _, twice := values[key]; twice {
			return exit.Errorf(exit.Usage, "%s is given twice; a list is a,b", key)
		}
		if value == "-" {
			b, err := io.ReadAll(io.LimitReader(e.stdin, 64<<10))
			if err != nil {
				return fmt.Errorf("read the value of %s: %w", key, err)
			}
			value = string(b)
		}
		values[key] = value
	}
	a, err := c.dial()
	if err != nil {
		return err
	}
	r, err := a.SetSettings(e.ctx, &adminpb.SetSettingsRequest{Values: values})
	if err != nil {
		return err
	}
	return printChange(e, c.JSON, r, c.Pairs)
}

type configUnsetCmd struct {
	configFlag
	jsonFlag
	Keys []string `arg:"" name:"key" help:"A key such as limits.message_size."`
}

func (c *configUnsetCmd) Run(e *env, a adminClient) error {
	r, err := a.UnsetSettings(e.ctx, &adminpb.UnsetSettingsRequest{Keys: c.Keys})
	if err != nil {
		return err
	}
	return printChange(e, c.JSON, r, c.Keys)
}

// keysInDNS are the settings that a zone depends on.
var keysInDNS = []string{
	"provider.domain", "provider.mail_host", "provider.mta_sts", "provider.former_hosts",
	"provider.extra_hosts", "acme.directory",
}

func printChange(e *env, asJSON bool, r *adminpb.ChangeSettingsResponse, args []string) (err error) {
	if asJSON {
		err = printJSON(e.stdout, r)
	} else {
		_, err = fmt.Fprintln(e.stdout, "saved for the cluster; received by", strings.Join(r.Applied, ", "))
	}
	if len(r.Behind) > 0 {
		fmt.Fprintln(e.stderr, "note: not yet received by", strings.Join(r.Behind, ", "))
	}
	for _, note := range r.Notes {
		fmt.Fprintln(e.stderr, "note:", note)
	}
	if slices.ContainsFunc(args, func(key string) bool { return slices.Contains(keysInDNS, key) }) {
		fmt.Fprintln(e.stderr, "note: DNS records may have to change too; altmail domain dns --check prints the lines")
	}
	if err != nil {
		return err
	}
	if len(r.Obstacles) > 0 {
		return exit.Errorf(exit.Partly, "the settings are not in effect everywhere:\n  %s",
			strings.Join(r.Obstacles, "\n  "))
	}
	return nil
}

// fetchSettings returns the settings in effect by key, and in their order. If the node does not
// run, they are those of its file. Notes go to stderr.
func (f configFlag) fetchSettings(e *env) (map[string]*adminpb.Setting, *adminpb.ListSettingsResponse, error) {
	cfg, err := loadConfig(f.Config)
	if err != nil {
		return nil, nil, err
	}
	list, err := listSettingsInEffect(e, cfg)
	if err != nil {
		return nil, nil, err
	}
	byKey := map[string]*adminpb.Setting{}
	for _, setting := range list.Settings {
		byKey[setting.Key] = setting
		notePendingChange(e, cfg, setting)
	}
	return byKey, list, nil
}

// listSettingsInEffect asks the node for its settings. If it does not run, it returns those of cfg.
func listSettingsInEffect(e *env, cfg *config.Config) (*adminpb.ListSettingsResponse, error) {
	if !isListening(cfg.AdminSocket()) {
		fmt.Fprintln(e.stderr, "note: the node is not running, so the cluster's settings are not included")
		return settings.Describe(cfg), nil
	}
	a, err := adminclient.Dial(cfg.AdminSocket())
	if err != nil {
		return nil, err
	}
	return a.ListSettings(e.ctx, &adminpb.ListSettingsRequest{})
}

// notePendingChange prints a note if the file has changed a setting since the node read it.
func notePendingChange(e *env, cfg *config.Config, inEffect *adminpb.Setting) {
	s, err := config.FindSetting(inEffect.Key)
	if err != nil { // the node is of another version
		return
	}
	inFile := cfg.Origin(s) == config.FromFile
	wasInFile := inEffect.Origin == config.FromFile
	overrideChanged := s.Shared && inFile != wasInFile
	valueChanged := (inFile || wasInFile) && cfg.Get(s) != inEffect.Value
	if !overrideChanged && !valueChanged {
		return
	}
	verb := "restart"
	if !s.NeedsRestart() {
		verb = "reload"
	}
	fmt.Fprintf(e.stderr, "note: %s has changed in the file; that takes effect after systemctl %s altmail\n",
		s.Key, verb)
}

// fetchSetting returns one of the settings of fetchSettings.
func (f configFlag) fetchSetting(e *env, key string) (*adminpb.Setting, error) {
	if _, err := config.FindSetting(key); err != nil {
		return nil, exit.With(exit.Data, err)
	}
	all, _, err := f.fetchSettings(e)
	if err != nil {
		return nil, err
	}
	if all[key] == nil {
		return nil, fmt.Errorf("the running node does not know %s; restart it", key)
	}
	return all[key], nil
}

type configGetCmd struct {
	configFlag
	jsonFlag
	Key string `arg:"" help:"A key such as limits.message_size."`
}

func (c *configGetCmd) Run(e *env) error {
	s, err := c.fetchSetting(e, c.Key)
	if err != nil {
		return err
	}
	if c.JSON {
		return printJSON(e.stdout, s)
	}
	_, err = fmt.Fprintln(e.stdout, config.FormatPlain(s.Value))
	return err
}

type configShowCmd struct {
	configFlag
	jsonFlag
}

func (c *configShowCmd) Run(e *env) error {
	byKey, list, err := c.fetchSettings(e)
	if err != nil {
		return err
	}
	for _, s := range config.ListSettings() {
		if s.Internal && byKey[s.Key].GetOrigin() == config.FromDefault {
			delete(byKey, s.Key)
		}
	}
	list.Settings = slices.DeleteFunc(list.Settings, func(v *adminpb.Setting) bool { return byKey[v.Key] == nil })
	// This output is pasted into questions and reports.
	for _, s := range config.ListSettings() {
		if v := byKey[s.Key]; v != nil && s.Secret && config.FormatPlain(v.Value) != "" {
			v.Value = "'(hidden; see altmail config get " + s.Key + ")'"
		}
	}
	if c.JSON {
		return printJSON(e.stdout, list)
	}
	_, err = e.stdout.Write(config.FormatFile(false, func(s config.Setting, name string) string {
		v := byKey[s.Key]
		if v == nil {
			return ""
		}
		if s.Key == config.AuditKeepKey { // the output must be a valid file
			name = "# " + name
		}
		origin := v.Origin
		if v.Shared && origin == config.FromFile {
			origin += ", overrides the cluster"
		}
		return fmt.Sprintf("%-47s # %s", name+" = "+v.Value, origin)
	}))
	return err
}

type configSampleCmd struct {
	Name      string `help:"Name of the node. Default: ${default}." default:"node1" placeholder:"NAME"`
	Advertise string `help:"Address at which the other nodes reach it. Default: ${default}." default:"node1.example.net:7190" placeholder:"HOST:PORT"`
	jsonFlag
}

func (c *configSampleCmd) Run(e *env) error {
	b, err := config.Sample(c.Name, c.Advertise)
	if err != nil {
		return exit.With(exit.Usage, err)
	}
	if c.JSON {
		return json.NewEncoder(e.stdout).Encode(map[string]string{"file": string(b)})
	}
	_, err = e.stdout.Write(b)
	return err
}
