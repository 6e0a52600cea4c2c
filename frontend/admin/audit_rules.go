package admin

import (
	"context"
	"path"
	"slices"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"altmail.se/altmail/frontend/admin/adminpb/adminpbconnect"
	"altmail.se/altmail/mailstore/audit"
)

// rule says how a call is audited.
type rule struct {
	verb string     // as on the command line; empty: it is not audited
	when audit.When // when its record is written
	// object is the request field that names the call's target. Account calls have none,
	// because find and the write API record the account.
	object string
	now    bool   // recorded before the handler runs, not by find
	why    string // why it is not audited
}

// reads is for calls that change nothing and show nothing of a mailbox.
func reads(why string) rule { return rule{why: why} }

// changes is for calls that first change the directory. The record goes into the same
// log entry.
func changes(verb, object string) rule { return rule{verb: verb, object: object} }

// touches is for calls that read or write an account's mail: they are recorded
// before, once find knows the account.
func touches(verb string) rule { return rule{verb: verb, when: audit.Before} }

// part is touches for the many calls of one action.
func part(verb string) rule { return rule{verb: verb, when: audit.Once} }

// acts is for everything else: it is recorded before it begins.
func acts(verb, object string) rule {
	return rule{verb: verb, when: audit.Before, object: object, now: true}
}

const status = "shows how the cluster is, and nobody's mail"

// rules has every call. One without a rule fails a test, and is recorded before
// it begins.
var rules = map[string]rule{
	adminpbconnect.AdminClusterStatusProcedure:   reads(status),
	adminpbconnect.AdminCompareReplicasProcedure: reads(status),
	adminpbconnect.AdminCheckProcedure:           reads(status),
	adminpbconnect.AdminStatsProcedure:           reads(status),
	adminpbconnect.AdminKeyStatusProcedure:       reads(status),
	adminpbconnect.AdminRotateKeysProcedure:      acts("key rotate", ""),
	adminpbconnect.AdminSetKeySourceProcedure:    acts("key source", "source"),
	adminpbconnect.AdminCreateTokenProcedure:     changes("cluster token", ""),
	adminpbconnect.AdminLeaveProcedure:           changes("cluster leave", ""),
	adminpbconnect.AdminEvictProcedure:           changes("cluster evict", "node"),
	adminpbconnect.AdminTransferProcedure:        acts("cluster transfer", "node"),
	adminpbconnect.AdminConfirmTimeProcedure:     acts("cluster confirm-time", ""),
	adminpbconnect.AdminOpenLoginsProcedure:      changes("cluster open", ""),

	adminpbconnect.AdminListSessionsProcedure:   reads("shows addresses and where clients are, and nobody's mail"),
	adminpbconnect.AdminKickSessionsProcedure:   acts("session kick", "account"),
	adminpbconnect.AdminListAccountsProcedure:   reads("shows addresses and sizes, and nobody's mail"),
	adminpbconnect.AdminShowAccountProcedure:    reads("shows addresses and sizes, and nobody's mail"),
	adminpbconnect.AdminPseudonymProcedure:      reads("shows a hash of its argument"),
	adminpbconnect.AdminListAddressesProcedure:  reads("shows addresses"),
	adminpbconnect.AdminAddAccountProcedure:     changes("account add", ""),
	adminpbconnect.AdminSetPasswordProcedure:    changes("account passwd", ""),
	adminpbconnect.AdminSetQuotaProcedure:       changes("account quota", ""),
	adminpbconnect.AdminSetMaskProcedure:        changes("account mask", ""),
	adminpbconnect.AdminSuspendAccountProcedure: changes("account suspend", ""),
	adminpbconnect.AdminResumeAccountProcedure:  changes("account resume", ""),
	adminpbconnect.AdminCloseAccountProcedure:   changes("account close", ""),
	adminpbconnect.AdminLockAccountProcedure:    changes("account lock", ""),
	adminpbconnect.AdminUnlockAccountProcedure:  changes("account unlock", ""),
	adminpbconnect.AdminAddAddressProcedure:     changes("address add", ""),
	adminpbconnect.AdminRemoveAddressProcedure:  changes("address remove", ""),

	adminpbconnect.AdminShareMailboxProcedure: touches("account share"),
	adminpbconnect.AdminListSharesProcedure:   touches("account share list"),

	adminpbconnect.AdminListScriptsProcedure:    touches("sieve list"),
	adminpbconnect.AdminGetScriptProcedure:      touches("sieve get"),
	adminpbconnect.AdminPutScriptProcedure:      touches("sieve put"),
	adminpbconnect.AdminActivateScriptProcedure: touches("sieve activate"),
	adminpbconnect.AdminTestScriptProcedure:     touches("sieve test"),

	adminpbconnect.AdminListDomainsProcedure:   reads("shows domains and addresses"),
	adminpbconnect.AdminAddDomainProcedure:     changes("domain add", "domain"),
	adminpbconnect.AdminRemoveDomainProcedure:  changes("domain remove", "domain"),
	adminpbconnect.AdminDomainRecordsProcedure: reads("shows records that are meant to be public"),
	adminpbconnect.AdminRotateDKIMProcedure:    changes("domain dkim rotate", "domain"),
	adminpbconnect.AdminSetPostmasterProcedure: changes("domain postmaster", ""),

	adminpbconnect.AdminBeginImportProcedure:         touches("account import"),
	adminpbconnect.AdminOpenImportProcedure:          part("account import"),
	adminpbconnect.AdminImportMessagesProcedure:      part("account import"),
	adminpbconnect.AdminListImportMailboxesProcedure: part("account import"),
	adminpbconnect.AdminListImportMessagesProcedure:  part("account import"),
	adminpbconnect.AdminHashImportMessagesProcedure:  part("account import"),
	adminpbconnect.AdminUpdateImportProcedure:        part("account import"),
	adminpbconnect.AdminFinishImportProcedure:        part("account import"),
	adminpbconnect.AdminImportSubscriptionsProcedure: part("account import"),
	adminpbconnect.AdminExportAccountProcedure:       touches("account export"),
	adminpbconnect.AdminRestoreMessagesProcedure:     touches("backup restore"),

	adminpbconnect.AdminListQueueProcedure:    reads("shows envelopes, and no content"),
	adminpbconnect.AdminTryQueueProcedure:     touches("queue try"),
	adminpbconnect.AdminHoldQueueProcedure:    touches("queue hold"),
	adminpbconnect.AdminReleaseQueueProcedure: touches("queue release"),
	adminpbconnect.AdminBounceQueueProcedure:  touches("queue bounce"),
	adminpbconnect.AdminDeleteQueueProcedure:  touches("queue delete"),
	adminpbconnect.AdminShowSendingProcedure:  reads("shows counters"),
	adminpbconnect.AdminSetSendingProcedure:   touches("account sending"),
	adminpbconnect.AdminShowForwardProcedure:  reads("shows addresses"),
	adminpbconnect.AdminSetForwardProcedure:   touches("address forward"),
	adminpbconnect.AdminShowSendersProcedure:  reads("shows addresses"),
	adminpbconnect.AdminSetSendersProcedure:   touches("address senders"),

	adminpbconnect.AdminGrantBackupProcedure:      changes("backup grant", "name"),
	adminpbconnect.AdminRevokeBackupProcedure:     changes("backup revoke", "name"),
	adminpbconnect.AdminListBackupGrantsProcedure: reads("shows who may pull, and no key"),

	adminpbconnect.AdminListAuditProcedure:   reads("shows what was done, and nobody's mail"),
	adminpbconnect.AdminVerifyAuditProcedure: reads("shows what was done, and nobody's mail"),
	adminpbconnect.AdminKeepAuditProcedure:   changes("audit keep", "days"),
}

// auditor records each call in the audit log according to its rule.
type auditor struct{ log *audit.Log }

func (a auditor) begin(ctx context.Context, procedure string, msg proto.Message) (context.Context, *audit.Action, error) {
	r, ok := rules[procedure]
	if !ok {
		r = acts(path.Base(procedure), "")
	}
	if r.verb == "" {
		return ctx, nil, nil
	}
	e := audit.Event{Who: peer(ctx), Verb: r.verb}
	if msg != nil {
		e.Object, e.Detail = named(msg, r.object), risks(msg)
	}
	ctx, act := a.log.Begin(ctx, r.when, e)
	if r.now {
		if err := act.Record(ctx); err != nil {
			return ctx, nil, fail(err)
		}
	}
	return ctx, act, nil
}

func end(ctx context.Context, act *audit.Action, err error) {
	switch {
	case act == nil:
	case err != nil:
		act.End(ctx, connect.CodeOf(err).String())
	default:
		act.End(ctx, "")
	}
}

// named is the value of a field of a request.
func named(msg proto.Message, field string) string {
	m := msg.ProtoReflect()
	if f := m.Descriptor().Fields().ByName(protoreflect.Name(field)); f != nil {
		return m.Get(f).String()
	}
	return ""
}

// risks lists a request's accepted risks and enabled options.
func risks(msg proto.Message) string {
	var out []string
	msg.ProtoReflect().Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case f.Kind() == protoreflect.BoolKind && !f.IsList():
			out = append(out, string(f.Name()))
		case f.Name() == "accept_risk" && f.IsList():
			for i := range v.List().Len() {
				out = append(out, "accept-risk="+v.List().Get(i).String())
			}
		}
		return true
	})
	slices.Sort(out) // Range has no order
	return strings.Join(out, " ")
}

// WrapUnary implements connect.Interceptor.
func (a auditor) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		msg, _ := req.Any().(proto.Message)
		ctx, act, err := a.begin(ctx, req.Spec().Procedure, msg)
		if err != nil {
			return nil, err
		}
		resp, err := next(ctx, req)
		end(ctx, act, err)
		return resp, err
	}
}

// WrapStreamingClient implements connect.Interceptor; there is no client here.
func (a auditor) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

// WrapStreamingHandler implements connect.Interceptor.
func (a auditor) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, conn connect.StreamingHandlerConn) error {
		ctx, act, err := a.begin(ctx, conn.Spec().Procedure, nil)
		if err != nil {
			return err
		}
		err = next(ctx, conn)
		end(ctx, act, err)
		return err
	}
}
