package settings

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"altmail.se/altmail/cluster/host/condition"
	"altmail.se/altmail/cluster/member"
	"altmail.se/altmail/cmd/altmail/config"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/smtp"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

const (
	// applyWait is how long a change waits for the nodes to apply it, and applyPoll the pause
	// between its questions.
	applyWait = 5 * time.Second
	applyPoll = 20 * time.Millisecond
)

// Describe returns each setting of a configuration with its value and origin.
func Describe(cfg *config.Config) *adminpb.ListSettingsResponse {
	out := &adminpb.ListSettingsResponse{}
	for _, s := range config.ListSettings() {
		out.Settings = append(out.Settings, &adminpb.Setting{
			Key:    s.Key,
			Value:  cfg.Get(s),
			Origin: cfg.Origin(s),
			Shared: s.Shared,
		})
	}
	return out
}

// List returns the settings in effect on this node. With current, it first applies all changes
// that were acknowledged, which needs a majority.
func (m *Manager) List(ctx context.Context, current bool) (*adminpb.ListSettingsResponse, error) {
	if current {
		err := m.Sync(ctx)
		if err != nil {
			return nil, err
		}
	}
	return Describe(m.applied.Load().merged), nil
}

// Sync applies all changes of settings that were acknowledged. It needs a majority.
func (m *Manager) Sync(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 2*applyWait)
	defer cancel()
	err := m.Lookup.SyncDirectory(ctx)
	if err != nil {
		return err
	}
	return m.Step(ctx)
}

func invalidArgument(err error) error { return connect.NewError(connect.CodeInvalidArgument, err) }

// findShared returns the setting of a key that belongs to the cluster.
func findShared(key string) (config.Setting, error) {
	s, err := config.FindSetting(key)
	if err != nil {
		return s, err
	}
	if !s.Shared {
		return s, fmt.Errorf("%s belongs to one node: edit its file, then run altmail config check && systemctl restart altmail", key)
	}
	return s, nil
}

// request is a change of settings whose keys and values are well-formed.
type request struct {
	keys    []string          // those that are set, then those that are unset
	values  map[string]string // TOML, of those that are set
	parsed  *config.Config    // the defaults with these values
	audited []string          // each key with its new value, unless that is secret
}

func parseRequest(set map[string]string, unset []string) (*request, error) {
	q := &request{
		keys:   slices.Concat(slices.Sorted(maps.Keys(set)), unset),
		values: map[string]string{},
		parsed: config.Default(),
	}
	for _, key := range q.keys {
		s, err := findShared(key)
		if err != nil {
			return nil, err
		}
		text, isSet := set[key]
		if !isSet {
			q.audited = append(q.audited, key)
			continue
		}
		if err := q.parsed.Set(s, text); err != nil {
			return nil, err
		}
		if p := &q.parsed.Provider; key == "provider.contact" && p.Contact != "" {
			p.Contact, err = config.ParseContact(p.Contact)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", key, err)
			}
		}
		q.values[key] = q.parsed.Get(s)
		q.audited = append(q.audited, key+"="+config.FormatPlain(describeValue(s, q.values[key])))
	}
	return q, nil
}

// Change sets and unsets settings of the cluster in one step, and waits until the nodes that
// answer have applied them. Invalid input changes nothing and gives connect.CodeInvalidArgument.
func (m *Manager) Change(ctx context.Context, set map[string]string, unset []string) (*adminpb.ChangeSettingsResponse, error) {
	q, err := parseRequest(set, unset)
	if err != nil {
		return nil, invalidArgument(err)
	}
	contact := q.parsed.Provider.Contact
	if contact != "" && m.isUnknown(ctx, contact) {
		return nil, invalidArgument(fmt.Errorf("provider.contact: %s does not exist; type an address at another provider, or first run altmail account add %[1]s", contact))
	}
	if err := m.checkPlan(ctx, q.parsed.Accounts.DefaultPlan); err != nil {
		return nil, err
	}
	var stored record
	err = commit.ChangeRecord(ctx, m.Commit, recordName, func(r *record) error {
		next := map[string]string{}
		maps.Copy(next, r.Values)
		maps.Copy(next, q.values)
		for _, key := range unset {
			delete(next, key)
		}
		if err := m.checkValues(r.Values, next, q.values); err != nil {
			return err
		}
		if !maps.Equal(next, r.Values) {
			*r = record{Version: r.Version + 1, Values: next}
		}
		stored = *r
		// Only now is the input known not to be a password that was typed in the wrong place.
		return audit.About(ctx, 0, strings.Join(q.audited, " "))
	})
	if err != nil {
		return nil, err
	}
	if slices.Contains(q.keys, config.AuditKeepKey) {
		if err := m.commitAuditDays(ctx); err != nil {
			return nil, fmt.Errorf("audit.keep is saved but not in effect; repeat the command: %w", err)
		}
	}
	out := m.awaitNodes(ctx, stored, q.keys)
	if contact != "" {
		out.Notes = condition.ListTexts(m.Courier.ListContactNotes(ctx, contact))
	}
	if support, ok := strings.CutPrefix(q.parsed.Provider.SupportURL, "mailto:"); ok {
		out.Notes = append(out.Notes, m.listSupportNotes(ctx, support)...)
	}
	nodes, err := m.Members.Store.Nodes()
	if err != nil {
		return nil, err
	}
	for _, n := range nodes {
		answered := slices.Contains(out.Applied, n.Name) || slices.Contains(out.Behind, n.Name)
		if !answered {
			out.Behind = append(out.Behind, n.Name)
		}
	}
	return out, nil
}

// listSupportNotes says who gets the mail for a support address in a domain of the cluster. Only the
// operator knows whether an account that was added by hand is the right one.
func (m *Manager) listSupportNotes(ctx context.Context, address string) []string {
	isLocal, err := m.Lookup.IsDeliveredHere(address)
	if err != nil {
		return []string{fmt.Sprintf("could not look up the domain of %s: %v", address, err)}
	}
	if !isLocal {
		return nil
	}
	if m.isUnknown(ctx, address) {
		return []string{fmt.Sprintf("%[1]s is reserved, but no account gets its mail; run: altmail address add ACCOUNT %[1]s", address)}
	}
	target, _, err := m.Lookup.FindForwards(ctx, address)
	if lookup.IsGroup(err) {
		return []string{fmt.Sprintf("mail for %s goes to a group; see altmail address group list", address)}
	}
	if err != nil {
		return []string{fmt.Sprintf("could not look up %s: %v", address, err)}
	}
	return []string{fmt.Sprintf("mail for %s goes to the account %s", address, m.Lookup.NameAccount(target.Account))}
}

// checkValues returns an error unless a node with this node's own settings could use next. It
// ignores the faults that old has too, unless changed names them. It adds a replaced mail host to next.
func (m *Manager) checkValues(old, next, changed map[string]string) error {
	plain := *m.applied.Load().file
	for _, s := range config.ListSettings() {
		if s.Shared {
			plain.RemoveOverride(s)
		}
	}
	// A node whose memory is below the default size has its own size, and must not refuse other keys for that.
	plain.Limits.MessageSize = min(plain.Limits.MessageSize, plain.Limits.MemoryInFlight)
	former, before := plain.Merge(old)
	merged, refused := plain.Merge(next)
	for _, key := range slices.Sorted(maps.Keys(refused)) {
		if changed[key] != "" || before[key] == nil {
			return invalidArgument(refused[key])
		}
	}
	if changed["outbound.smarthost_user"] != "" {
		if _, err := merged.Outbound.ReadSmarthostPassword(); err != nil {
			return invalidArgument(err)
		}
	}
	if err := keepFormerHost(former, merged, next); err != nil {
		return err
	}
	if changed["provider.domain"] != "" && merged.Provider.Domain != "" {
		return m.checkProviderDomain(merged.Provider.Domain)
	}
	return nil
}

// keepFormerHost adds a replaced mail host to provider.former_hosts in values, because senders
// refuse an MX that the MTA-STS policy does not name.
func keepFormerHost(former, merged *config.Config, values map[string]string) error {
	was := former.Provider.Host()
	is := merged.Provider.Host()
	if was == "" || is == was {
		return nil
	}
	if is == "" && former.Provider.MTASTS == "enforce" {
		return invalidArgument(errors.New("senders have cached the MTA-STS policy; run altmail config set provider.mta_sts none, change DNS, and repeat this command after a week"))
	}
	s, err := config.FindSetting("provider.former_hosts")
	if err != nil {
		return err
	}
	hosts := slices.DeleteFunc(slices.Clone(merged.Provider.FormerHosts), func(h string) bool { return h == was || h == is })
	merged.Provider.FormerHosts = append(hosts, was)
	values[s.Key] = merged.Get(s)
	return nil
}

// checkProviderDomain refuses a domain that the cluster does not have. A cluster without domains
// may name it first, so that the domain begins with the shared DKIM selectors.
func (m *Manager) checkProviderDomain(domain string) error {
	all, err := m.Lookup.ListDomainNames()
	if err != nil {
		return err
	}
	if len(all) > 0 && !slices.Contains(all, domain) {
		return invalidArgument(errors.New("provider.domain must be a domain of the cluster; first run altmail domain add " + domain))
	}
	return nil
}

// awaitNodes waits until the members that answer have applied a record, and describes those on
// which some of the keys have no effect.
func (m *Manager) awaitNodes(ctx context.Context, rec record, keys []string) *adminpb.ChangeSettingsResponse {
	ctx, cancel := context.WithTimeout(ctx, applyWait)
	defer cancel()
	for {
		out := &adminpb.ChangeSettingsResponse{}
		for _, r := range m.Members.Reports(ctx) {
			if r.Settings.Version < rec.Version {
				out.Behind = append(out.Behind, r.Name)
				continue
			}
			out.Applied = append(out.Applied, r.Name)
			out.Obstacles = append(out.Obstacles, listObstacles(r, rec, keys)...)
		}
		slices.Sort(out.Applied)
		slices.Sort(out.Behind)
		slices.Sort(out.Obstacles)
		if len(out.Behind) == 0 {
			return out
		}
		select {
		case <-ctx.Done():
			return out
		case <-time.After(applyPoll):
		}
	}
}

// listObstacles returns the reasons why the keys of a record may have no effect on a node.
func listObstacles(node member.NodeReport, rec record, keys []string) (out []string) {
	defaults := config.Default()
	for _, s := range config.ListSettings() {
		value, overridden := node.Settings.Overrides[s.Key]
		if !overridden || !slices.Contains(keys, s.Key) {
			continue
		}
		want, isSet := rec.Values[s.Key]
		if !isSet {
			want = defaults.Get(s)
		}
		if value != want {
			out = append(out, fmt.Sprintf("%s keeps %s = %s from its file; remove that line, then run systemctl reload altmail there",
				node.Name, s.Key, describeValue(s, value)))
		}
	}
	for _, w := range node.Settings.Warnings {
		out = append(out, node.Name+": "+w)
	}
	return out
}

// checkPlan refuses a default plan that does not exist, with which no account could be added.
func (m *Manager) checkPlan(ctx context.Context, name string) error {
	if name == "" {
		return nil
	}
	if err := m.Lookup.SyncDirectory(ctx); err != nil {
		return err
	}
	plans, err := lookup.ReadRecord[lookup.Plans](m.Lookup, lookup.RecordPlans)
	if err != nil {
		return err
	}
	if _, ok := plans[name]; !ok {
		return invalidArgument(fmt.Errorf("accounts.default_plan: there is no plan %.50q; see altmail plan list", name))
	}
	return nil
}

// isUnknown reports whether an address is in a domain of the cluster and certainly does not exist.
func (m *Manager) isUnknown(ctx context.Context, addr string) bool {
	local, domain, _ := address.Split(addr)
	ours, err := m.Lookup.IsDeliveredHere(addr)
	if err != nil {
		return smtp.IsUnknownAddress(err)
	}
	if !ours {
		return false
	}
	_, err = m.Directory.Route(ctx, local, domain, 0)
	return smtp.IsUnknownAddress(err)
}

// MinNodes implements admin.Settings.
func (m *Manager) MinNodes() int { return m.Current().Cluster.MinNodes }
