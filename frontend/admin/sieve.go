package admin

import (
	"context"
	"errors"
	"slices"
	"strings"

	"connectrpc.com/connect"

	"altmail.se/altmail/frontend/admin/adminpb"
	"altmail.se/altmail/frontend/sieve/userscript"
	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/lookup"
)

// onScripts runs a call on an account's scripts, after a read index.
func onScripts[T any](
	ctx context.Context, s *Server, address string, call func(context.Context, *lookup.Account) (*T, error),
) (*T, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	a, err := s.c.Provision.Directory.Open(ctx, address)
	if err != nil {
		return nil, err
	}
	out, err := call(ctx, a)
	switch {
	case err == nil:
		return out, nil
	case errors.Is(err, userscript.ErrInvalidScript), errors.Is(err, lookup.ErrNoScript), errors.Is(err, lookup.ErrScriptName),
		errors.Is(err, errNoneActive), errors.Is(err, errNoVersion):
		return nil, connect.NewError(connect.CodeInvalidArgument, err)
	case errors.Is(err, mailstore.ErrLimit), errors.Is(err, mailstore.ErrOverQuota):
		return nil, connect.NewError(connect.CodeInvalidArgument, errors.New(
			"the account has too many scripts, or they are too large together"))
	}
	return nil, err
}

// ListScripts lists an account's Sieve scripts and their versions.
func (s *Server) ListScripts(ctx context.Context, r *adminpb.ScriptRequest) (*adminpb.ListScriptsResponse, error) {
	return onScripts(ctx, s, r.Address, func(_ context.Context, a *lookup.Account) (*adminpb.ListScriptsResponse, error) {
		v := a.Read()
		defer v.Close()
		all, err := v.Scripts()
		if err != nil {
			return nil, err
		}
		out := &adminpb.ListScriptsResponse{}
		for _, x := range all {
			e := &adminpb.ListScriptsResponse_Entry{Name: x.Name, Active: x.Active}
			for _, ver := range x.Versions {
				text, err := v.Script(x.Name, ver.Number)
				if err != nil {
					return nil, err
				}
				e.Versions = append(e.Versions, &adminpb.ListScriptsResponse_Version{
					Version: ver.Number,
					Time:    ver.Time.Unix(),
					Size:    uint32(len(text)),
				})
			}
			out.Scripts = append(out.Scripts, e)
		}
		return out, nil
	})
}

// GetScript returns one version of a script.
func (s *Server) GetScript(ctx context.Context, r *adminpb.ScriptRequest) (*adminpb.Script, error) {
	return onScripts(ctx, s, r.Address, func(_ context.Context, a *lookup.Account) (*adminpb.Script, error) {
		v := a.Read()
		defer v.Close()
		all, err := v.Scripts()
		if err != nil {
			return nil, err
		}
		i := slices.IndexFunc(all, func(x lookup.Script) bool { return x.Name == r.Name || (r.Name == "" && x.Active) })
		if i < 0 && r.Name == "" {
			return nil, errNoneActive
		}
		if i < 0 {
			return nil, lookup.ErrNoScript
		}
		text, err := v.Script(all[i].Name, r.Version)
		if errors.Is(err, lookup.ErrNoScript) {
			err = errNoVersion
		}
		return &adminpb.Script{Name: all[i].Name, Active: all[i].Active, Text: text}, err
	})
}

var (
	errNoneActive = errors.New("no script is active")
	errNoVersion  = errors.New("the script has no such version; altmail sieve list --versions shows them")
)

// PutScript stores a script and returns its warnings.
func (s *Server) PutScript(ctx context.Context, r *adminpb.PutScriptRequest) (*adminpb.Notes, error) {
	return onScripts(ctx, s, r.Address, func(ctx context.Context, a *lookup.Account) (*adminpb.Notes, error) {
		put := userscript.PutScript
		if r.KeepInvalid {
			put = userscript.PutDraft
		}
		notes, err := put(ctx, s.c.Commit, a, r.Name, r.Text)
		return &adminpb.Notes{Notes: notes}, err
	})
}

// ActivateScript makes a script the active one, or none.
func (s *Server) ActivateScript(ctx context.Context, r *adminpb.ScriptRequest) (*adminpb.Notes, error) {
	return onScripts(ctx, s, r.Address, func(ctx context.Context, a *lookup.Account) (*adminpb.Notes, error) {
		return &adminpb.Notes{}, userscript.ActivateScript(ctx, s.c.Commit, a, r.Name)
	})
}

// TestScript reports what a script would do with a message, and changes nothing.
func (s *Server) TestScript(
	ctx context.Context, stream *connect.ClientStream[adminpb.TestScriptRequest],
) (*adminpb.TestScriptResponse, error) {
	var first *adminpb.TestScriptRequest
	var raw []byte
	for stream.Receive() {
		if first == nil {
			first = stream.Msg()
		}
		raw = append(raw, stream.Msg().Octets...)
		if len(raw) > maxMessage {
			return nil, mailstore.ErrTooBig
		}
	}
	if err := stream.Err(); err != nil {
		return nil, err
	}
	return onScripts(ctx, s, first.GetAddress(), func(ctx context.Context, a *lookup.Account) (_ *adminpb.TestScriptResponse, err error) {
		src := first.Script
		if src == nil {
			_, src, _, err = a.ActiveScript()
			if err != nil {
				return nil, err
			}
			if src == nil {
				return nil, errNoneActive
			}
		}
		actions, fault, err := s.c.Sieve.Explain(ctx, a, src, first.From, first.To, raw)
		out := &adminpb.TestScriptResponse{}
		if fault != nil {
			out.Error = strings.ToValidUTF8(fault.Error(), "?")
		}
		for _, x := range actions {
			out.Actions = append(out.Actions, &adminpb.TestScriptResponse_Action{
				Action: x.Kind,
				Target: strings.ToValidUTF8(x.Target, "?"),
				Flags:  x.Flags,
				Notes:  x.Notes,
			})
		}
		return out, err
	})
}

func exportScripts(a *lookup.Account, st *connect.ServerStream[adminpb.ExportAccountResponse]) error {
	all, err := a.AllScripts()
	if err != nil {
		return err
	}
	for _, x := range all {
		script := &adminpb.Script{Name: x.Name, Active: x.Active, Text: x.Text}
		part := &adminpb.ExportAccountResponse_Script{Script: script}
		if err := st.Send(&adminpb.ExportAccountResponse{Part: part}); err != nil {
			return err
		}
	}
	return nil
}
