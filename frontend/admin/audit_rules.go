package admin

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"slices"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"altmail.se/altmail/frontend/admin/adminpb/adminpbconnect"
	"altmail.se/altmail/frontend/provider/token"
	"altmail.se/altmail/mailstore/audit"
)

// rule says how a call is audited, and who may make it.
type rule struct {
	// verb names the call as on the command line. If it is empty, the call is not audited.
	verb string
	// detail distinguishes the calls of one command.
	detail string
	when   audit.When // when its record is written
	// object is the request field that names the call's target. Account calls have none,
	// because find and the write API record the account.
	object string
	now    bool   // recorded before the handler runs, not once the account is known
	why    string // why it is not audited

	// scope is the scope that a token needs. If it is empty, only the operator may make the call.
	scope             string
	allowedWhenClosed bool
}

// forTokens lets the tokens that have a scope make the call too.
func (r rule) forTokens(scope string) rule {
	r.scope = scope
	return r
}

// withDetail begins the detail of the call's records with a word.
func (r rule) withDetail(word string) rule {
	r.detail = word
	return r
}

// evenIfClosed lets an audited call work on a closed account. It is for calls that decide the
// account's fate, read it, or take access away.
func (r rule) evenIfClosed() rule {
	r.allowedWhenClosed = true
	return r
}

// auditNever is for calls that change nothing and show nothing of a mailbox.
func auditNever(why string) rule { return rule{why: why} }

// auditWithChange is for calls that first change the directory. The record goes into the same
// log entry.
func auditWithChange(verb, object string) rule { return rule{verb: verb, object: object} }

// auditMailAccess is for calls that read or write an account's mail: they are recorded
// before, once find knows the account.
func auditMailAccess(verb string) rule { return rule{verb: verb, when: audit.Before} }

// auditMailAccessOnce is auditMailAccess for the many calls of one action.
func auditMailAccessOnce(verb string) rule { return rule{verb: verb, when: audit.Once} }

// auditBefore is for everything else: it is recorded before it begins.
func auditBefore(verb, object string) rule {
	return rule{verb: verb, when: audit.Before, object: object, now: true}
}

const status = "shows how the cluster is, and nobody's mail"

// rules has every call. One without a rule fails a test, is recorded before it begins, and is
// refused to tokens.
var rules = map[string]rule{
	adminpbconnect.AdminClusterStatusProcedure:   auditNever(status),
	adminpbconnect.AdminCompareReplicasProcedure: auditNever(status),
	adminpbconnect.AdminCheckProcedure:           auditNever(status),
	adminpbconnect.AdminStatsProcedure:           auditNever(status),
	adminpbconnect.AdminKeyStatusProcedure:       auditNever(status),
	adminpbconnect.AdminRotateKeysProcedure:      auditBefore("key rotate", ""),
	adminpbconnect.AdminSetKeySourceProcedure:    auditBefore("key source", "source"),
	adminpbconnect.AdminCreateTokenProcedure:     auditWithChange("cluster invite add", ""),
	adminpbconnect.AdminLeaveProcedure:           auditWithChange("cluster leave", ""),
	adminpbconnect.AdminEvictProcedure:           auditWithChange("cluster evict", "node"),
	adminpbconnect.AdminTransferProcedure:        auditBefore("cluster transfer", "node"),
	adminpbconnect.AdminAddGroupProcedure:        auditBefore("cluster add-group", ""),
	adminpbconnect.AdminConfirmTimeProcedure:     auditBefore("cluster confirm-time", ""),
	adminpbconnect.AdminOpenLoginsProcedure:      auditWithChange("cluster open", ""),
	adminpbconnect.AdminListAccessProcedure:      {verb: "cluster open", detail: "dry-run", when: audit.Once, now: true},

	adminpbconnect.AdminListJoinTokensProcedure:  auditNever("shows ids, and no token"),
	adminpbconnect.AdminRevokeJoinTokenProcedure: auditWithChange("cluster invite remove", "id"),

	adminpbconnect.AdminListSessionsProcedure:   auditNever("shows addresses and where clients are, and nobody's mail"),
	adminpbconnect.AdminKickSessionsProcedure:   auditBefore("session kick", "account").evenIfClosed(),
	adminpbconnect.AdminListAccountsProcedure:   auditNever("shows addresses and sizes, and nobody's mail").forTokens(token.Read),
	adminpbconnect.AdminShowAccountProcedure:    auditNever("shows addresses and sizes, and nobody's mail").forTokens(token.Read),
	adminpbconnect.AdminPseudonymProcedure:      auditNever("shows a hash of its argument"),
	adminpbconnect.AdminListAddressesProcedure:  auditNever("shows addresses").forTokens(token.Read),
	adminpbconnect.AdminAddAccountProcedure:     auditWithChange("account add", "").forTokens(token.Accounts).evenIfClosed(), // it explains that the address is taken
	adminpbconnect.AdminSetPasswordProcedure:    auditWithChange("account passwd", ""),
	adminpbconnect.AdminSetQuotaProcedure:       auditWithChange("account set", "").withDetail("quota").forTokens(token.Accounts),
	adminpbconnect.AdminSetMaskProcedure:        auditWithChange("account set", "").withDetail("mask"),
	adminpbconnect.AdminSuspendAccountProcedure: auditWithChange("account suspend", "").forTokens(token.Accounts).evenIfClosed(),
	adminpbconnect.AdminResumeAccountProcedure:  auditWithChange("account resume", "").forTokens(token.Accounts),
	adminpbconnect.AdminCloseAccountProcedure:   auditWithChange("account close", "").forTokens(token.Accounts).evenIfClosed(),
	adminpbconnect.AdminLockAccountProcedure:    auditWithChange("account lock", ""),
	adminpbconnect.AdminUnlockAccountProcedure:  auditWithChange("account unlock", "").evenIfClosed(), // an export needs it
	adminpbconnect.AdminAddAddressProcedure:     auditWithChange("address add", "").forTokens(token.Accounts),
	adminpbconnect.AdminRemoveAddressProcedure:  auditWithChange("address remove", "").forTokens(token.Accounts).evenIfClosed(),

	adminpbconnect.AdminRequireAppPasswordsProcedure: auditWithChange("account app-password require", "").
		forTokens(token.Reset),

	adminpbconnect.AdminChangeFilterRulesProcedure:     auditMailAccess("sieve rule list"),
	adminpbconnect.AdminChangeRecoveryAddressProcedure: auditMailAccess("account recovery").evenIfClosed(),

	adminpbconnect.AdminResetAccountProcedure:       auditMailAccess("account reset").forTokens(token.Reset),
	adminpbconnect.AdminResetTwoStepProcedure:       auditMailAccess("account reset").withDetail("two-step").forTokens(token.Reset),
	adminpbconnect.AdminBlockSenderProcedure:        auditMailAccess("sieve block"),
	adminpbconnect.AdminAddAppPasswordProcedure:     auditWithChange("account app-password add", ""),
	adminpbconnect.AdminRemoveAppPasswordProcedure:  auditWithChange("account app-password remove", "").evenIfClosed(),
	adminpbconnect.AdminListAppPasswordsProcedure:   auditNever("shows names, and no password"),
	adminpbconnect.AdminReopenAccountProcedure:      auditWithChange("account reopen", "").forTokens(token.Accounts).evenIfClosed(),
	adminpbconnect.AdminSetTermsProcedure:           auditWithChange("account set", "").forTokens(token.Accounts).evenIfClosed(),
	adminpbconnect.AdminSetTimeZoneProcedure:        auditWithChange("account set", "").forTokens(token.Accounts),
	adminpbconnect.AdminRenameAccountProcedure:      auditWithChange("account rename", "").forTokens(token.Accounts),
	adminpbconnect.AdminBroadcastProcedure:          auditWithChange("account broadcast", ""),
	adminpbconnect.AdminSetAliasProcedure:           auditWithChange("address set", "").forTokens(token.Accounts),
	adminpbconnect.AdminReleaseReservationProcedure: auditWithChange("address release", "").evenIfClosed(), // it explains that the address is taken
	adminpbconnect.AdminSetPlanProcedure:            auditWithChange("plan set", "name"),
	adminpbconnect.AdminRemovePlanProcedure:         auditWithChange("plan remove", "name"),
	adminpbconnect.AdminListPlansProcedure:          auditNever("shows limits").forTokens(token.Read),
	adminpbconnect.AdminListDeletedProcedure:        auditMailAccess("account deleted list").evenIfClosed(),
	adminpbconnect.AdminSetUndeleteTimeProcedure:    auditWithChange("account set", "").withDetail("undelete"),
	adminpbconnect.AdminUndeleteProcedure:           auditMailAccess("account undelete"),
	adminpbconnect.AdminPurgeDeletedProcedure:       auditMailAccess("account deleted purge").evenIfClosed(),

	adminpbconnect.AdminPreserveAccountProcedure: auditWithChange("account preserve", "").evenIfClosed(),
	adminpbconnect.AdminWithholdRecordsProcedure: auditWithChange("account withhold", "").evenIfClosed(),

	adminpbconnect.AdminSetFoldersProcedure: auditWithChange("account set", "").withDetail("folders"),

	adminpbconnect.AdminShowBillingProcedure:        auditNever("shows addresses and Stripe's ids, and no secret"),
	adminpbconnect.AdminSetWebhookSecretsProcedure:  auditWithChange("billing enable", ""), // or billing disable
	adminpbconnect.AdminDismissPaymentProcedure:     auditWithChange("billing dismiss", "id"),
	adminpbconnect.AdminApplyPaymentProcedure:       auditWithChange("billing apply", "").evenIfClosed(),
	adminpbconnect.AdminImportCustomerProcedure:     auditWithChange("billing import", "").evenIfClosed(),
	adminpbconnect.AdminImportStripeObjectProcedure: auditWithChange("billing import", ""),
	adminpbconnect.AdminShowPaymentsProcedure:       auditNever("shows plans, dates and Stripe's ids").evenIfClosed(),
	adminpbconnect.AdminRefundPaymentProcedure:      auditWithChange("billing refund", "").evenIfClosed(),

	adminpbconnect.AdminListErasuresProcedure:  auditNever("shows addresses and dates"),
	adminpbconnect.AdminPauseErasureProcedure:  auditWithChange("erasure pause", ""),
	adminpbconnect.AdminResumeErasureProcedure: auditWithChange("erasure resume", ""),

	adminpbconnect.AdminShareMailboxProcedure: auditMailAccess("account share").evenIfClosed(), // the write API refuses new rights
	adminpbconnect.AdminListSharesProcedure:   auditMailAccess("account share").withDetail("list").evenIfClosed(),

	adminpbconnect.AdminListScriptsProcedure:    auditMailAccess("sieve list").evenIfClosed(),
	adminpbconnect.AdminGetScriptProcedure:      auditMailAccess("sieve get").evenIfClosed(),
	adminpbconnect.AdminPutScriptProcedure:      auditMailAccess("sieve put"),
	adminpbconnect.AdminActivateScriptProcedure: auditMailAccess("sieve activate"),
	adminpbconnect.AdminTestScriptProcedure:     auditMailAccess("sieve test"),

	adminpbconnect.AdminListDomainsProcedure:   auditNever("shows domains and addresses").forTokens(token.Read),
	adminpbconnect.AdminAddDomainProcedure:     auditWithChange("domain add", "domain"),
	adminpbconnect.AdminLocateDomainProcedure:  auditWithChange("domain locate", ""),
	adminpbconnect.AdminRemoveDomainProcedure:  auditWithChange("domain remove", "domain"),
	adminpbconnect.AdminDomainRecordsProcedure: auditNever("shows records that are meant to be public"),
	adminpbconnect.AdminRotateDKIMProcedure:    auditWithChange("domain dkim rotate", "domain"),
	adminpbconnect.AdminSetPostmasterProcedure: auditWithChange("domain postmaster", ""),

	adminpbconnect.AdminAddDomainClaimProcedure:    auditWithChange("domain claim add", ""),
	adminpbconnect.AdminCheckDomainClaimProcedure:  auditNever("compares public records; the loss of a domain has its own record"),
	adminpbconnect.AdminListDomainClaimsProcedure:  auditNever("shows domains and addresses"),
	adminpbconnect.AdminRemoveDomainClaimProcedure: auditWithChange("domain claim remove", "").evenIfClosed(),
	adminpbconnect.AdminAdoptDomainProcedure:       auditWithChange("domain claim adopt", "domain"),

	adminpbconnect.AdminEnableDNSUpdatesProcedure:  auditWithChange("domain updates enable", "primary"),
	adminpbconnect.AdminDisableDNSUpdatesProcedure: auditWithChange("domain updates disable", ""),
	adminpbconnect.AdminShowDNSUpdatesProcedure:    auditNever("shows names and addresses, and no secret"),

	adminpbconnect.AdminListCertificatesProcedure:   auditNever("shows public certificates, and no key"),
	adminpbconnect.AdminRenewCertificatesProcedure:  auditBefore("certificate renew", "name"),
	adminpbconnect.AdminCheckDomainRecordsProcedure: auditNever("compares public records"),

	adminpbconnect.AdminBeginImportProcedure:         auditMailAccess("account import"),
	adminpbconnect.AdminOpenImportProcedure:          auditMailAccessOnce("account import"),
	adminpbconnect.AdminImportMessagesProcedure:      auditMailAccessOnce("account import"),
	adminpbconnect.AdminListImportMailboxesProcedure: auditMailAccessOnce("account import"),
	adminpbconnect.AdminListImportMessagesProcedure:  auditMailAccessOnce("account import"),
	adminpbconnect.AdminHashImportMessagesProcedure:  auditMailAccessOnce("account import"),
	adminpbconnect.AdminUpdateImportProcedure:        auditMailAccessOnce("account import"),
	adminpbconnect.AdminFinishImportProcedure:        auditMailAccessOnce("account import"),
	adminpbconnect.AdminImportUIDLsProcedure:         auditMailAccessOnce("account import"),
	adminpbconnect.AdminImportSubscriptionsProcedure: auditMailAccessOnce("account import"),

	adminpbconnect.AdminStartImportJobProcedure:  auditMailAccess("account import-job start"),
	adminpbconnect.AdminShowImportJobProcedure:   auditNever("it shows counts, and nothing of the mail"),
	adminpbconnect.AdminCancelImportJobProcedure: auditWithChange("account import-job cancel", "").evenIfClosed(),
	adminpbconnect.AdminExportAccountProcedure:   auditMailAccess("account export"),

	adminpbconnect.AdminTraceMailProcedure:    auditMailAccess("trace"),
	adminpbconnect.AdminListQueueProcedure:    auditNever("shows envelopes, and no content"),
	adminpbconnect.AdminTryQueueProcedure:     auditMailAccess("queue try"),
	adminpbconnect.AdminHoldQueueProcedure:    auditMailAccess("queue hold"),
	adminpbconnect.AdminReleaseQueueProcedure: auditMailAccess("queue release"),
	adminpbconnect.AdminBounceQueueProcedure:  auditMailAccess("queue bounce"),
	adminpbconnect.AdminDeleteQueueProcedure:  auditMailAccess("queue delete"),
	adminpbconnect.AdminListRoutesProcedure:   auditNever("shows destinations, and no password"),
	adminpbconnect.AdminSetRouteProcedure:     auditWithChange("route set", ""),
	adminpbconnect.AdminRemoveRouteProcedure:  auditWithChange("route remove", "destination"),
	adminpbconnect.AdminShowSendingProcedure:  auditNever("shows counters"),
	adminpbconnect.AdminSetSendingProcedure:   auditMailAccess("account sending").evenIfClosed(), // its queued mail is still sent
	adminpbconnect.AdminShowForwardProcedure:  auditNever("shows addresses"),
	adminpbconnect.AdminSetForwardProcedure:   auditMailAccess("address forward").evenIfClosed(), // it refuses new targets
	adminpbconnect.AdminShowSendersProcedure:  auditNever("shows addresses"),
	adminpbconnect.AdminSetSendersProcedure:   auditMailAccess("address senders"),

	adminpbconnect.AdminSetGroupAddressProcedure:    auditWithChange("address group set", ""),
	adminpbconnect.AdminListGroupAddressesProcedure: auditNever("shows addresses"),
	adminpbconnect.AdminRemoveGroupAddressProcedure: auditWithChange("address group remove", "address"),

	adminpbconnect.AdminListSettingsProcedure:  auditNever(status),
	adminpbconnect.AdminSetSettingsProcedure:   auditWithChange("config set", ""),
	adminpbconnect.AdminUnsetSettingsProcedure: auditWithChange("config unset", ""),

	adminpbconnect.AdminAddAPITokenProcedure:    auditWithChange("token add", "name"),
	adminpbconnect.AdminRevokeAPITokenProcedure: auditWithChange("token remove", "name"),
	adminpbconnect.AdminListAPITokensProcedure:  auditNever("shows names, and no token"),

	adminpbconnect.AdminGrantBackupProcedure:      auditWithChange("backup grant add", "name"),
	adminpbconnect.AdminRevokeBackupProcedure:     auditWithChange("backup grant remove", "name"),
	adminpbconnect.AdminListBackupGrantsProcedure: auditNever("shows who may pull, and no key"),

	adminpbconnect.AdminAttachBucketProcedure: auditWithChange("bucket attach", "address"),
	adminpbconnect.AdminSetBucketProcedure:    auditWithChange("bucket set", "address"),
	adminpbconnect.AdminClaimBucketProcedure:  auditWithChange("bucket claim", ""),
	adminpbconnect.AdminDetachBucketProcedure: auditWithChange("bucket detach", ""),
	adminpbconnect.AdminShowBucketProcedure:   auditNever("shows sizes and ids, and no key"),

	adminpbconnect.AdminListMissingBodiesProcedure: auditNever("shows ids, and nobody's mail"),
	adminpbconnect.AdminRepairBodiesProcedure:      auditBefore("bucket repair", ""),
	adminpbconnect.AdminDeclareBodiesLostProcedure: auditBefore("bucket repair", "group"),

	adminpbconnect.AdminListAuditProcedure:   auditNever("shows what was done, and nobody's mail"),
	adminpbconnect.AdminVerifyAuditProcedure: auditNever("shows what was done, and nobody's mail"),
}

// ListAuditVerbs returns the verbs under which calls are recorded. Each is the name of a command.
func ListAuditVerbs() []string {
	verbs := []string{restoreVerb, disableBillingVerb, addRuleVerb, removeRuleVerb, raiseRuleVerb, enableRulesVerb}
	for _, r := range rules {
		if r.verb != "" {
			verbs = append(verbs, r.verb)
		}
	}
	return verbs
}

// auditor records each call in the audit log according to its rule.
type auditor struct{ log *audit.Log }

func (a auditor) beginAction(
	ctx context.Context, procedure string, msg proto.Message,
) (context.Context, *audit.Action, error) {
	r, ok := rules[procedure]
	if !ok {
		r = auditBefore(path.Base(procedure), "")
	}
	if r.verb == "" {
		return ctx, nil, nil
	}
	e := audit.Event{Who: callerIdentity(ctx), Verb: r.verb}
	if msg != nil {
		e.Object = requestField(msg, r.object)
		e.Detail = strings.TrimSpace(r.detail + " " + acceptedRisks(msg))
		if requestField(msg, restoreField) == "true" {
			e.Verb = restoreVerb
		}
	}
	ctx, act := a.log.Begin(ctx, r.when, e)
	if r.now {
		if err := act.Record(ctx); err != nil {
			return ctx, nil, apiError(err)
		}
	}
	return ctx, act, nil
}

func endAction(ctx context.Context, act *audit.Action, err error) {
	switch {
	case act == nil:
	case err != nil:
		act.End(ctx, connect.CodeOf(err).String())
	default:
		act.End(ctx, "")
	}
}

// findNamedAccount returns the address by which a request names an account, or "".
func findNamedAccount(msg proto.Message) string {
	return cmp.Or(requestField(msg, "account"), requestField(msg, "address"))
}

// requestField returns the value of a field of a request.
func requestField(msg proto.Message, field string) string {
	m := msg.ProtoReflect()
	if f := m.Descriptor().Fields().ByName(protoreflect.Name(field)); f != nil {
		return m.Get(f).String()
	}
	return ""
}

// acceptedRisks lists a request's accepted risks, its options and new terms.
func acceptedRisks(msg proto.Message) string {
	var out []string
	msg.ProtoReflect().Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case f.Name() == restoreField: // the verb says it
		case f.Kind() == protoreflect.BoolKind && !f.IsList():
			option := string(f.Name())
			if !v.Bool() {
				option += "=false"
			}
			out = append(out, option)
		case slices.Contains([]protoreflect.Name{"plan", "paid_until", "step", "time_zone", "propose"}, f.Name()):
			out = append(out, fmt.Sprintf("%s=%.40s", f.Name(), v.String()))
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
		ctx, act, err := a.beginAction(ctx, req.Spec().Procedure, msg)
		if err != nil {
			return nil, err
		}
		resp, err := next(ctx, req)
		endAction(ctx, act, err)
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
		ctx, act, err := a.beginAction(ctx, conn.Spec().Procedure, nil)
		if err != nil {
			return err
		}
		err = next(ctx, conn)
		endAction(ctx, act, err)
		return err
	}
}
