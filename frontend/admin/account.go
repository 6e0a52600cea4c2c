package admin

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"connectrpc.com/connect"

	"altmail.se/altmail/cluster"
	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/session"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/audit"
	"altmail.se/altmail/mailstore/commit"
	"altmail.se/altmail/mailstore/lookup"
)

// callTimeout bounds a call that changes accounts.
const callTimeout = 10 * time.Second

// find resolves an address and then writes the audit record if the call's rule requires
// one in advance.
func (s *Server) find(ctx context.Context, address string) (lookup.AccountInfo, error) {
	i, err := s.resolve(ctx, address)
	if err != nil {
		return i, err
	}
	return i, audit.About(ctx, i.ID, address)
}

// checkMajority brings the directory up to date. It detects a missing majority early, even
// if the rest of the call may take longer.
func (s *Server) checkMajority(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return s.c.Lookup.SyncDirectory(ctx)
}

// resolve returns the account of an address linearizably, regardless of status.
func (s *Server) resolve(ctx context.Context, address string) (lookup.AccountInfo, error) {
	if _, _, ok := strings.Cut(address, "@"); !ok {
		return lookup.AccountInfo{}, reworded{mailstore.ErrNoAddress, "name the account by a whole address, like anna@example.org"}
	}
	if err := s.checkMajority(ctx); err != nil {
		return lookup.AccountInfo{}, err
	}
	i, err := s.c.Lookup.AccountByAddress(address)
	if errors.Is(err, mailstore.ErrNoAddress) {
		err = reworded{err, "no account has the address " + address}
	}
	return i, err
}

// show adds what the account's mail group knows.
func (s *Server) show(ctx context.Context, i lookup.AccountInfo) (*adminpb.Account, error) {
	a := &adminpb.Account{
		Id: i.ID.String(), Addresses: i.Addresses, Status: i.Status.String(), Group: uint32(i.Group),
		QuotaBytes: i.QuotaBytes, QuotaMessages: i.QuotaMessages, Locked: i.Locked,
	}
	if i.Status != lookup.Active && i.Status != lookup.Suspended {
		return a, nil
	}
	acct, err := s.c.Lookup.Open(ctx, i.ID)
	if err != nil {
		return nil, err
	}
	q, err := acct.Quota()
	if err != nil {
		return nil, err
	}
	a.UsedBytes, a.UsedMessages = q.UsedBytes, q.UsedMessages
	boxes, _, err := acct.Mailboxes()
	if err != nil {
		return nil, err
	}
	a.Mailboxes = uint32(len(boxes))
	a.MaskedCapabilities, err = s.c.Lookup.Mask(acct)
	return a, err
}

// AddAccount creates an account, and its domain if that is new. A cluster's first
// account becomes the default postmaster.
func (s *Server) AddAccount(ctx context.Context, r *connect.Request[adminpb.AddAccountRequest]) (*connect.Response[adminpb.Account], error) {
	keys, err := s.keysForAddress(r.Msg.Address)
	if err != nil {
		return nil, fail(err)
	}
	if strings.HasPrefix(r.Msg.Address, lookup.CatchAll+"@") {
		return nil, invalidName(r.Msg.Address, errors.New("a catch-all cannot be a main address; use altmail address add"))
	}
	if err := s.checkMajority(ctx); err != nil {
		return nil, fail(err)
	}
	// A new account in a new domain takes about ten commits and read indexes.
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	first := false
	notes, err := s.withDomain(ctx, r.Msg.Address, keys, func() error {
		if err := s.c.Lookup.SyncDirectory(ctx); err != nil {
			return err
		}
		others, err := s.c.Lookup.Accounts(0, 1)
		if err != nil {
			return err
		}
		id, err := s.c.Commit.AddAccount(ctx, commit.AddAccount{
			Address: r.Msg.Address, Password: r.Msg.Password, Verifier: r.Msg.Verifier,
			QuotaBytes: r.Msg.QuotaBytes, QuotaMessages: r.Msg.QuotaMessages,
		})
		if first = len(others) == 0; err != nil || !first {
			return err
		}
		if err := s.c.Commit.SetPostmaster(ctx, id); err != nil {
			return fmt.Errorf("%w; the account is created, now run: altmail domain postmaster %s", err, r.Msg.Address)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	if first {
		notes = append(notes, r.Msg.Address+" is the first account, so it receives postmaster and abuse mail for all domains; to change that: altmail domain postmaster ADDRESS")
	}
	resp, err := s.answer(ctx, r.Msg.Address)
	if err == nil {
		resp.Msg.Notes = notes
	}
	return resp, err
}

func (s *Server) answer(ctx context.Context, address string) (*connect.Response[adminpb.Account], error) {
	i, err := s.find(ctx, address)
	if err != nil {
		return nil, fail(err)
	}
	a, err := s.show(ctx, i)
	if err != nil {
		return nil, fail(err)
	}
	return connect.NewResponse(a), nil
}

// ListAccounts lists accounts in the order of their ids, a page at a time.
func (s *Server) ListAccounts(ctx context.Context, r *connect.Request[adminpb.ListAccountsRequest]) (*connect.Response[adminpb.ListAccountsResponse], error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	var after mailstore.AccountID
	if r.Msg.After != "" {
		n, err := strconv.ParseUint(r.Msg.After, 16, 64)
		if err != nil {
			return nil, connect.NewError(connect.CodeInvalidArgument, err)
		}
		after = mailstore.AccountID(n)
	}
	limit := int(r.Msg.Limit)
	if limit <= 0 || limit > 1000 {
		limit = 1000
	}
	if err := s.c.Lookup.SyncDirectory(ctx); err != nil {
		return nil, fail(err)
	}
	infos, err := s.c.Lookup.Accounts(after, limit)
	if err != nil {
		return nil, fail(err)
	}
	out := &adminpb.ListAccountsResponse{}
	for _, i := range infos {
		a, err := s.show(ctx, i)
		if err != nil {
			return nil, fail(err)
		}
		out.Accounts = append(out.Accounts, a)
	}
	if len(infos) == limit {
		out.Next = infos[limit-1].ID.String()
	}
	return connect.NewResponse(out), nil
}

// ShowAccount shows one account.
func (s *Server) ShowAccount(ctx context.Context, r *connect.Request[adminpb.ShowAccountRequest]) (*connect.Response[adminpb.Account], error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return s.answer(ctx, r.Msg.Address)
}

// change runs f on the account of an address.
func (s *Server) change(ctx context.Context, address string, f func(context.Context, mailstore.AccountID) error) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	i, err := s.find(ctx, address)
	if err != nil {
		return fail(err)
	}
	return fail(f(ctx, i.ID))
}

// changeAndEnd is like change but also closes the account's connections, even if the
// outcome of the change is unknown.
func (s *Server) changeAndEnd(ctx context.Context, address string, f func(context.Context, mailstore.AccountID) error) error {
	return s.change(ctx, address, func(ctx context.Context, a mailstore.AccountID) error {
		err := f(ctx, a)
		if err == nil || errors.Is(err, cluster.ErrUnavailable) {
			s.disconnect(context.WithoutCancel(ctx), a) // it has a time limit of its own
		}
		return err
	})
}

// disconnect ends the connections of an account, on all nodes.
func (s *Server) disconnect(ctx context.Context, a mailstore.AccountID) {
	if _, silent, err := s.c.Clients.Kick(ctx, cluster.NodeID{}, session.Filter{Account: a}); err != nil || len(silent) > 0 {
		s.c.Log.Warn("could not close all connections of a changed account; use altmail session kick", "account", a, "silent", len(silent), "err", err)
	}
}

// SetPassword replaces the account's password. Connected clients must log in again.
func (s *Server) SetPassword(ctx context.Context, r *connect.Request[adminpb.SetPasswordRequest]) (*connect.Response[adminpb.SetPasswordResponse], error) {
	err := s.changeAndEnd(ctx, r.Msg.Address, func(ctx context.Context, a mailstore.AccountID) error {
		switch {
		case r.Msg.Verifier != "":
			return s.c.Commit.SetVerifier(ctx, a, r.Msg.Verifier)
		case len(r.Msg.Former) > 0:
			return s.c.Commit.ChangePassword(ctx, a, r.Msg.Former, r.Msg.Password)
		}
		return s.c.Commit.SetPassword(ctx, a, r.Msg.Password)
	})
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&adminpb.SetPasswordResponse{}), nil
}

// SetQuota sets both limits; 0 is none.
func (s *Server) SetQuota(ctx context.Context, r *connect.Request[adminpb.SetQuotaRequest]) (*connect.Response[adminpb.Account], error) {
	err := s.change(ctx, r.Msg.Address, func(ctx context.Context, a mailstore.AccountID) error {
		return s.c.Commit.SetQuota(ctx, a, r.Msg.QuotaBytes, r.Msg.QuotaMessages)
	})
	if err != nil {
		return nil, err
	}
	return s.answer(ctx, r.Msg.Address)
}

// SetMask sets the IMAP capabilities that are hidden from the account's clients.
func (s *Server) SetMask(ctx context.Context, r *connect.Request[adminpb.SetMaskRequest]) (*connect.Response[adminpb.Account], error) {
	err := s.change(ctx, r.Msg.Address, func(ctx context.Context, a mailstore.AccountID) error {
		return s.c.Commit.SetMask(ctx, a, r.Msg.Capabilities)
	})
	if err != nil {
		return nil, err
	}
	return s.answer(ctx, r.Msg.Address)
}

// SuspendAccount stops logins and changes, and ends connections; mail still arrives.
func (s *Server) SuspendAccount(ctx context.Context, r *connect.Request[adminpb.SuspendAccountRequest]) (*connect.Response[adminpb.Account], error) {
	if err := s.changeAndEnd(ctx, r.Msg.Address, s.c.Commit.SuspendAccount); err != nil {
		return nil, err
	}
	return s.answer(ctx, r.Msg.Address)
}

// ResumeAccount undoes SuspendAccount.
func (s *Server) ResumeAccount(ctx context.Context, r *connect.Request[adminpb.ResumeAccountRequest]) (*connect.Response[adminpb.Account], error) {
	if err := s.change(ctx, r.Msg.Address, s.c.Commit.ResumeAccount); err != nil {
		return nil, err
	}
	return s.answer(ctx, r.Msg.Address)
}

// CloseAccount destroys the account's keys, unless the account has queued mail.
func (s *Server) CloseAccount(ctx context.Context, r *connect.Request[adminpb.CloseAccountRequest]) (*connect.Response[adminpb.CloseAccountResponse], error) {
	out := &adminpb.CloseAccountResponse{}
	err := s.changeAndEnd(ctx, r.Msg.Address, func(ctx context.Context, a mailstore.AccountID) error {
		if err := s.refuseIfQueued(ctx, a, r.Msg.Address); err != nil {
			return err
		}
		if t, err := s.c.Lookup.Postmaster(); err == nil && t.Account == a {
			out.Notes = []string{"this account was the default postmaster; choose another with: altmail domain postmaster ADDRESS"}
		}
		return s.c.Commit.CloseAccount(ctx, a)
	})
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(out), nil
}

// LockAccount locks an account's mail with its password. It closes existing
// connections, which lack the key.
func (s *Server) LockAccount(ctx context.Context, r *connect.Request[adminpb.LockAccountRequest]) (*connect.Response[adminpb.LockAccountResponse], error) {
	ctx, cancel := context.WithTimeout(ctx, importTimeout)
	defer cancel()
	i, err := s.find(ctx, r.Msg.Address)
	if err != nil {
		return nil, fail(err)
	}
	code, n, err := s.c.Commit.LockAccount(ctx, i.ID, r.Msg.Password)
	if err != nil {
		return nil, fail(err)
	}
	s.disconnect(ctx, i.ID)
	return connect.NewResponse(&adminpb.LockAccountResponse{RecoveryCode: code, Messages: uint64(n)}), nil
}

// UnlockAccount removes the lock from an account's mail.
func (s *Server) UnlockAccount(ctx context.Context, r *connect.Request[adminpb.UnlockAccountRequest]) (*connect.Response[adminpb.UnlockAccountResponse], error) {
	ctx, cancel := context.WithTimeout(ctx, importTimeout)
	defer cancel()
	i, err := s.find(ctx, r.Msg.Address)
	if err != nil {
		return nil, fail(err)
	}
	n, err := s.c.Commit.UnlockAccount(ctx, i.ID, r.Msg.Secret)
	if err != nil {
		return nil, fail(err)
	}
	return connect.NewResponse(&adminpb.UnlockAccountResponse{Messages: uint64(n)}), nil
}
