package access

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"altmail.se/altmail/frontend/provider/token"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// rightsPage is the number of accounts that one call of ListRights reads.
const rightsPage = 1000

// Right is a way into an account or to its mail, other than its password. A restore brings back
// those of its backup, also if they were ended later (H27).
type Right struct {
	Description string `json:"description"`
	// Command ends the right. It is quoted for a POSIX shell.
	Command string `json:"command"`
}

// ListRights returns the recovery addresses, app passwords, shares, forwards and further senders of a
// page of the accounts after a given one. The first page, after 0, begins with the API tokens and the
// group addresses. next is the value for the following page, or 0. An account that cannot be read gets a
// line that says so.
func ListRights(
	ctx context.Context, r *lookup.Reader, after mailstore.AccountID,
) (rights []Right, next mailstore.AccountID, err error) {
	if after == 0 {
		tokens, err := token.Table{Lookup: r}.List(ctx)
		if err != nil {
			return nil, 0, fmt.Errorf("list the tokens: %w", err)
		}
		for _, t := range tokens {
			rights = append(rights, Right{"the API token " + t.Name, formatCommand("token remove", t.Name)})
		}
		groups, err := r.ListGroups()
		if err != nil {
			return nil, 0, fmt.Errorf("list the group addresses: %w", err)
		}
		for _, g := range groups {
			rights = append(rights, Right{describeGroup(r, g), formatCommand("address group remove", g.Address)})
		}
	}
	accounts, err := r.Accounts(after, rightsPage)
	if err != nil {
		return nil, 0, fmt.Errorf("list the accounts: %w", err)
	}
	for _, i := range accounts {
		if len(i.Addresses) == 0 { // it is erased
			continue
		}
		own, err := listAccountRights(ctx, r, i)
		if ctx.Err() != nil {
			return nil, 0, ctx.Err()
		}
		if err != nil {
			own = []Right{{
				Description: fmt.Sprintf("the rights in %s cannot be read (%v)", i.Addresses[0], err),
				Command:     formatCommand("account reset --stolen", i.Addresses[0]),
			}}
		}
		rights = append(rights, own...)
	}
	if len(accounts) == rightsPage {
		next = accounts[rightsPage-1].ID
	}
	return rights, next, nil
}

// describeGroup says who gets the mail of a group address, and whether they may send as it.
func describeGroup(r *lookup.Reader, g lookup.GroupAddress) string {
	members, err := r.ListMembers(g)
	if err != nil {
		return fmt.Sprintf("the group address %s, whose members cannot be read (%v)", g.Address, err)
	}
	if len(members) == 0 {
		return fmt.Sprintf("the group address %s, whose members are erased", g.Address)
	}
	var addresses []string
	for _, member := range members {
		addresses = append(addresses, member.Address)
	}
	description := fmt.Sprintf("the group address %s of %s", g.Address, strings.Join(addresses, ", "))
	if g.MembersSend {
		description += ", who may send as it"
	}
	return description
}

func listAccountRights(ctx context.Context, r *lookup.Reader, i lookup.AccountInfo) ([]Right, error) {
	a, err := r.Open(ctx, i.ID)
	if err != nil {
		return nil, err
	}
	login, err := r.Credentials(a)
	if err != nil {
		return nil, err
	}
	rights, err := listShareRights(ctx, r, a)
	if err != nil {
		return nil, err
	}
	stored, _, err := lookup.ReadAccountRecord[record](a, recordName)
	if err != nil {
		return nil, err
	}
	if stored.Recovery.Address != "" && login.HasCredential([16]byte(stored.Password)) {
		rights = append(rights, Right{
			Description: fmt.Sprintf("the recovery address %q of %s", stored.Recovery.Address, a.Address()),
			Command:     formatCommand("account recovery --remove", a.Address()),
		})
	}
	for _, app := range login.Apps {
		rights = append(rights, Right{
			Description: fmt.Sprintf("the app password %q of %s", app.Name, a.Address()),
			Command:     formatCommand("account app-password remove", a.Address(), app.Name),
		})
	}
	for _, address := range i.Addresses {
		targets, err := a.Forwards(address)
		if err != nil {
			return nil, err
		}
		if len(targets) > 0 {
			rights = append(rights, Right{
				Description: fmt.Sprintf("the forwarding of %s to %q", address, strings.Join(targets, ", ")),
				Command:     formatCommand("address forward --off", address),
			})
		}
		senders, err := a.Senders(address)
		if err != nil {
			return nil, err
		}
		if len(senders) > 0 {
			rights = append(rights, Right{
				Description: "the right of other accounts to send as " + address,
				Command:     formatCommand("address senders --off", address),
			})
		}
	}
	return rights, nil
}

func listShareRights(ctx context.Context, r *lookup.Reader, owner *lookup.Account) ([]Right, error) {
	shares, err := listShares(ctx, r, owner)
	if err != nil {
		return nil, err
	}
	var rights []Right
	for _, share := range shares {
		rights = append(rights, Right{
			fmt.Sprintf("the share of %q of %s with %s", share.Object, owner.Address(), share.To),
			formatCommand("account share --rights none", owner.Address(), share.Object, share.To),
		})
	}
	return rights, nil
}

// listShares reads the access lists, because the shares of a closed account return with it.
func listShares(ctx context.Context, r *lookup.Reader, owner *lookup.Account) ([]ListedGrant, error) {
	users, err := r.SharesOf(owner.ID())
	if err != nil {
		return nil, err
	}
	if len(users) == 0 {
		return nil, nil
	}
	boxes, _, err := owner.Mailboxes()
	if err != nil {
		return nil, err
	}
	var shares []ListedGrant
	for _, box := range boxes {
		entries, err := owner.ACL(box.ID)
		if err != nil {
			return nil, err
		}
		for _, entry := range entries {
			user, err := r.Open(ctx, entry.Account)
			if errors.Is(err, mailstore.ErrNoAccount) {
				continue
			}
			if err != nil {
				return nil, err
			}
			shares = append(shares, ListedGrant{
				Grant:   commit.Grant{Kind: commit.GrantShare, Object: box.Name, To: user.Address()},
				Mailbox: box.ID,
				Grantee: entry.Account,
				Rights:  lookup.FormatRights(entry.Rights),
			})
		}
	}
	return shares, nil
}

// plainWord matches an argument that a shell leaves as it is.
var plainWord = regexp.MustCompile(`^[\w@./+-]+$`)

// formatCommand returns a command line. Users choose the arguments and the operator pastes the
// line into a root shell, so no argument may act as shell syntax or as a flag.
func formatCommand(verb string, args ...string) string {
	words := []string{"altmail", verb}
	if slices.ContainsFunc(args, func(arg string) bool { return strings.HasPrefix(arg, "-") }) {
		words = append(words, "--")
	}
	for _, arg := range args {
		if !plainWord.MatchString(arg) {
			arg = "'" + strings.ReplaceAll(arg, "'", `'\''`) + "'"
		}
		words = append(words, arg)
	}
	return strings.Join(words, " ")
}
