package command

import (
	pb "altmail.se/altmail/mailstore/command/commandpb"
)

func checkDirectoryCommand(c *pb.Command) error {
	switch o := c.Op.(type) {
	case *pb.Command_PutNode:
		n := o.PutNode
		return firstError(checkLength("node id", n.GetId(), 16), checkBetween("node name", len(n.GetName()), 1, 255),
			checkBetween("node address", len(n.GetAddress()), 1, 255), atMost("public key", n.GetPublicKey(), MaxVerifier))
	case *pb.Command_RemoveNode:
		return checkLength("node id", o.RemoveNode.GetId(), 16)
	case *pb.Command_PutToken:
		return firstError(checkLength("token id", o.PutToken.GetId(), 16), atMost("verifier", o.PutToken.GetVerifier(), MaxVerifier))
	case *pb.Command_RemoveToken:
		return checkLength("token id", o.RemoveToken.GetId(), 16)
	case *pb.Command_UseToken:
		return firstError(checkLength("token id", o.UseToken.GetId(), 16),
			checkBetween("public key", len(o.UseToken.GetPublicKey()), 1, MaxVerifier))
	case *pb.Command_PutDomain:
		return checkName(o.PutDomain.GetDomain())
	case *pb.Command_RemoveDomain:
		return checkLength("domain hash", o.RemoveDomain.GetHash(), 16)
	case *pb.Command_AddAccount:
		a := o.AddAccount
		if a.GetId() == 0 || a.GetGroup() == 0 {
			return invalidError("account id or group")
		}
		if a.Record != nil {
			if err := checkRecord(a.Record); err != nil {
				return err
			}
		}
		return firstError(checkBetween("wrapped keys", len(a.GetWrappedKeys()), 1, MaxBlob), checkName(a.GetAddress()), checkTraits(a.GetTraits()), checkCredential(a.GetCredential()))
	case *pb.Command_SetAccountStatus:
		s := o.SetAccountStatus
		if s.GetStatus() < pb.AccountStatus_OPENING || s.GetStatus() > pb.AccountStatus_CLOSED || len(s.GetFrom()) > 8 {
			return invalidError("account status")
		}
		return nil
	case *pb.Command_ShredAccount:
		return nil
	case *pb.Command_SetCredential:
		return checkCredential(o.SetCredential.GetCredential())
	case *pb.Command_RemoveCredential:
		return checkLength("credential id", o.RemoveCredential.GetId(), 16)
	case *pb.Command_ChangeAccount:
		return checkAccountChange(o.ChangeAccount)
	case *pb.Command_ReleaseHold:
		return checkRelease(o.ReleaseHold)
	case *pb.Command_PutGroup:
		return checkGroup(o.PutGroup)
	case *pb.Command_PutShare:
		return checkShare(o.PutShare.GetOwner(), o.PutShare.GetGrantee())
	case *pb.Command_RemoveShare:
		return checkShare(o.RemoveShare.GetOwner(), o.RemoveShare.GetGrantee())
	case *pb.Command_PutSetting:
		return firstError(checkBetween("setting name", len(o.PutSetting.GetName()), 1, MaxText), atMost("setting", o.PutSetting.GetValue(), MaxBlob))
	case *pb.Command_PutRecord:
		return checkRecord(o.PutRecord)
	case *pb.Command_Audit:
		return checkAudit(o.Audit)
	case *pb.Command_KeepAudit:
		return checkBetween("days", int(o.KeepAudit.GetDays()), MinAuditDays, MaxAuditDays)
	case *pb.Command_BeginRoot:
		return firstError(rootEpoch(o.BeginRoot.GetEpoch()), checkLength("mark", o.BeginRoot.GetMark(), 16))
	case *pb.Command_UseRoot:
		return rootEpoch(o.UseRoot.GetEpoch())
	case *pb.Command_DropRoot:
		return rootEpoch(o.DropRoot.GetEpoch())
	case *pb.Command_Reseal:
		return checkReseal(o.Reseal.GetItems())
	}
	return invalidError("no operation")
}

// checkAudit checks a record and its wrapped command, which must be a directory command and
// takes the outer command's level.
func checkAudit(a *pb.Audit) error {
	err := firstError(checkLength("node id", a.GetNode(), 16), checkBetween("record", len(a.GetSealed()), 1, MaxRecord))
	if err != nil {
		return err
	}
	c := a.Command
	if c == nil {
		return nil
	}
	if _, again := c.Op.(*pb.Command_Audit); again || c.Level != 0 || c.As != nil {
		return invalidError("audited command")
	}
	return checkDirectoryCommand(&pb.Command{Op: c.Op})
}

func rootEpoch(e uint32) error { return checkBetween("root epoch", int(e), 1, 1<<31-1) }

func checkReseal(items []*pb.Reseal_Item) error {
	if err := checkBetween("values to reseal", len(items), 1, MaxReseal); err != nil {
		return err
	}
	for _, it := range items {
		if err := firstError(checkBetween("what to reseal", int(it.GetWhat()), int(pb.Reseal_ACCOUNT), int(pb.Reseal_SETTING)),
			checkBetween("key to reseal", len(it.GetKey()), 1, MaxText),
			checkBetween("value to reseal", len(it.GetOld()), 1, MaxBlob), checkBetween("resealed value", len(it.GetSealed()), 1, MaxBlob)); err != nil {
			return err
		}
	}
	return nil
}

func checkTraits(t *pb.AddressTraits) error {
	if t == nil {
		return nil
	}
	return checkLength("skeleton", t.Skeleton, 16)
}

func checkShare(owner, grantee uint64) error {
	if owner == 0 || grantee == 0 || owner == grantee {
		return invalidError("share")
	}
	return nil
}

func checkCredential(c *pb.Credential) error {
	return firstError(checkLength("credential id", c.GetId(), 16), checkBetween("scope", len(c.GetScope()), 0, 255),
		atMost("label", c.GetLabel(), MaxSealedName), checkBetween("verifier", len(c.GetVerifier()), 1, MaxVerifier))
}
