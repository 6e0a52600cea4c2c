package admin

import (
	"context"
	"errors"
	"time"

	"connectrpc.com/connect"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/provider/access"
	"altmail.se/altmail/frontend/provider/provision"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// callTimeout bounds a call that changes accounts.
const callTimeout = 10 * time.Second

// maxPage bounds the accounts or audit records in one answer.
const maxPage = 1000

// encodeAccountInfo returns what the directory's row and addresses say about an account.
func encodeAccountInfo(i lookup.AccountInfo) *adminpb.Account {
	return &adminpb.Account{
		Id:            i.ID.String(),
		Addresses:     i.Addresses,
		Status:        i.Status.String(),
		Group:         uint32(i.Group),
		QuotaBytes:    i.QuotaBytes,
		QuotaMessages: i.QuotaMessages,
		Locked:        i.Locked,
	}
}

// hasDetails reports whether more can be said about an account than encodeAccountInfo does.
func hasDetails(i lookup.AccountInfo) bool {
	return i.Status == lookup.Active || i.Status == lookup.Suspended || i.Status == lookup.Reopenable
}

// describeAccount adds what the account's records and its mail group know.
func (s *Server) describeAccount(ctx context.Context, i lookup.AccountInfo) (*adminpb.Account, error) {
	a := encodeAccountInfo(i)
	if !hasDetails(i) {
		return a, nil
	}
	acct, err := s.c.Lookup.Open(ctx, i.ID)
	if err != nil {
		return nil, err
	}
	if err := s.addStanding(a, acct); err != nil {
		return nil, err
	}
	if err := s.addOrders(ctx, a, acct); err != nil {
		return nil, err
	}
	if err := s.addFolders(a, acct); err != nil {
		return nil, err
	}
	if err := addPreferences(a, acct); err != nil {
		return nil, err
	}
	q, err := acct.Quota()
	if err != nil {
		return nil, err
	}
	a.UsedBytes = q.UsedBytes
	a.UsedMessages = q.UsedMessages
	boxes, _, err := acct.Mailboxes()
	if err != nil {
		return nil, err
	}
	a.Mailboxes = uint32(len(boxes))
	hidden, err := acct.ReadUndelete()
	if err != nil {
		return nil, err
	}
	a.UndeleteSeconds = uint32(hidden.Keep / time.Second)
	a.DeletedMessages = hidden.Messages
	a.DeletedBytes = hidden.Bytes
	// A damaged password record must not hide the account from the operator.
	a.ImportedHash, err = acct.HasImportedHash()
	if err != nil && !errors.Is(err, mailstore.ErrDamaged) {
		return nil, err
	}
	if login, err := s.c.Lookup.Credentials(acct); err == nil {
		a.NeedsPassword = login.Revoked
	}
	history, err := access.ReadHistory(acct)
	if len(history.Recent) > 0 {
		a.LastLogin = formatMoment(history.Recent[0].Time)
	} else if err != nil && !errors.Is(err, mailstore.ErrDamaged) {
		return nil, err
	}
	a.MaskedCapabilities, err = s.c.Lookup.Mask(acct)
	return a, err
}

// AddAccount creates an account.
func (s *Server) AddAccount(ctx context.Context, r *adminpb.AddAccountRequest) (*adminpb.Account, error) {
	n := provision.NewAccount{
		Address:       r.Address,
		Password:      r.Password,
		Verifier:      r.Verifier,
		QuotaBytes:    r.QuotaBytes,
		QuotaMessages: r.QuotaMessages,
		Invite:        r.Invite,
		Operator:      isOperator(ctx),
		Imported:      r.Imported,
		Terms:         provision.TermsChange{Plan: r.Plan, Customer: r.Customer, PaidUntil: r.PaidUntil},
	}
	n.Token = findTokenID(ctx)
	if n.Invite {
		if _, err := s.c.Provision.Settings.FindPage(); err != nil {
			return nil, err
		}
	}
	existed, notes, err := s.c.Provision.Accounts.AddAccount(ctx, n)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	resp, err := s.accountResponse(ctx, r.Address)
	if err != nil {
		return nil, err
	}
	resp.Notes = notes
	resp.Existed = existed
	// A token must not get a new way to mail that has arrived for an invited user.
	mayGetLink := n.Operator || !existed || resp.UsedMessages == 0
	if n.Invite && mayGetLink {
		link, err := s.c.Access.CreateInvitation(ctx, r.Address, n.Token)
		if err != nil {
			return nil, err
		}
		resp.Link = link.URL
		resp.LinkExpires = formatMoment(link.Expires)
	}
	return resp, nil
}

func (s *Server) accountResponse(ctx context.Context, address string) (*adminpb.Account, error) {
	i, err := s.c.Provision.Directory.Find(ctx, address)
	if err != nil {
		return nil, err
	}
	return s.describeAccount(ctx, i)
}

// ShowAccount shows one account.
func (s *Server) ShowAccount(ctx context.Context, r *adminpb.ShowAccountRequest) (*adminpb.Account, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return s.accountResponse(ctx, r.Address)
}

// SetPassword replaces the account's password. Connected clients must log in again.
func (s *Server) SetPassword(ctx context.Context, r *adminpb.SetPasswordRequest) (*adminpb.SetPasswordResponse, error) {
	return &adminpb.SetPasswordResponse{}, s.c.Provision.Accounts.SetPassword(ctx, r.Address, r.Former, r.Password, r.Verifier)
}

// SetQuota sets the limits that are given. 0 means no limit.
func (s *Server) SetQuota(ctx context.Context, r *adminpb.SetQuotaRequest) (*adminpb.Account, error) {
	err := s.c.Provision.Directory.WithAccount(ctx, r.Address, func(ctx context.Context, a mailstore.AccountID) error {
		if r.QuotaBytes == nil && r.QuotaMessages == nil {
			return connect.NewError(connect.CodeInvalidArgument, errors.New(
				"give quota_bytes, quota_messages or both; 0 is no limit"))
		}
		i, err := s.c.Lookup.AccountByID(a)
		if err != nil {
			return err
		}
		copyIfSet(&i.QuotaBytes, r.QuotaBytes)
		copyIfSet(&i.QuotaMessages, r.QuotaMessages)
		return s.c.Commit.SetQuota(ctx, a, i.QuotaBytes, i.QuotaMessages)
	})
	if err != nil {
		return nil, err
	}
	return s.accountResponse(ctx, r.Address)
}

// SetMask sets the IMAP capabilities that are hidden from the account's clients.
func (s *Server) SetMask(ctx context.Context, r *adminpb.SetMaskRequest) (*adminpb.Account, error) {
	err := s.c.Provision.Directory.WithAccount(ctx, r.Address, func(ctx context.Context, a mailstore.AccountID) error {
		return s.c.Commit.SetMask(ctx, a, r.Capabilities)
	})
	if err != nil {
		return nil, err
	}
	return s.accountResponse(ctx, r.Address)
}

// SuspendAccount stops logins and changes, and ends connections; mail still arrives.
func (s *Server) SuspendAccount(ctx context.Context, r *adminpb.SuspendAccountRequest) (*adminpb.Account, error) {
	if err := s.c.Provision.Accounts.SuspendAccount(ctx, r.Address, isOperator(ctx)); err != nil {
		return nil, err
	}
	return s.accountResponse(ctx, r.Address)
}

// ResumeAccount undoes SuspendAccount.
func (s *Server) ResumeAccount(ctx context.Context, r *adminpb.ResumeAccountRequest) (*adminpb.Account, error) {
	if err := s.c.Provision.Accounts.ResumeAccount(ctx, r.Address, isOperator(ctx)); err != nil {
		return nil, err
	}
	return s.accountResponse(ctx, r.Address)
}

// CloseAccount closes or erases an account, unless it has queued mail.
func (s *Server) CloseAccount(ctx context.Context, r *adminpb.CloseAccountRequest) (*adminpb.CloseAccountResponse, error) {
	if r.Now {
		return describeClosed(s.c.Provision.Closures.EraseAccount(ctx, r.Address))
	}
	return describeClosed(s.c.Provision.Closures.CloseAccount(ctx, r.Address, isOperator(ctx)))
}

func describeClosed(c provision.Closed, err error) (*adminpb.CloseAccountResponse, error) {
	if c.Preserved {
		c.Notes = append(c.Notes, "! the account is preserved, and is not erased before that ends")
	}
	return &adminpb.CloseAccountResponse{
		Notes:    c.Notes,
		Erased:   c.Erased,
		Erasure:  formatMoment(c.Erasure),
		Obstacle: c.Obstacle,
	}, err
}

// LockAccount locks an account's mail with its password.
func (s *Server) LockAccount(ctx context.Context, r *adminpb.LockAccountRequest) (*adminpb.LockAccountResponse, error) {
	code, n, err := s.c.Access.LockAccount(ctx, r.Address, r.Password)
	return &adminpb.LockAccountResponse{RecoveryCode: code, Messages: uint64(n)}, err
}

// UnlockAccount removes the lock from an account's mail.
func (s *Server) UnlockAccount(
	ctx context.Context, r *adminpb.UnlockAccountRequest,
) (*adminpb.UnlockAccountResponse, error) {
	n, err := s.c.Provision.Accounts.UnlockAccount(ctx, r.Address, r.Secret)
	return &adminpb.UnlockAccountResponse{Messages: uint64(n)}, err
}
