package command

import (
	pb "altmail.se/altmail/mailstore/command/commandpb"
)

func checkDirectoryCommand(c *pb.Command) error {
	switch o := c.Op.(type) {
	case *pb.Command_PutNode:
		return checkNode(o.PutNode)
	case *pb.Command_RemoveNode:
		return checkLength("node id", o.RemoveNode.GetId(), idLen)
	case *pb.Command_PutToken:
		if err := checkLength("token id", o.PutToken.GetId(), idLen); err != nil {
			return err
		}
		return checkMaxLength("verifier", o.PutToken.GetVerifier(), MaxVerifier)
	case *pb.Command_RemoveToken:
		return checkLength("token id", o.RemoveToken.GetId(), idLen)
	case *pb.Command_UseToken:
		if err := checkLength("token id", o.UseToken.GetId(), idLen); err != nil {
			return err
		}
		return checkBetween("public key", len(o.UseToken.GetPublicKey()), 1, MaxVerifier)
	case *pb.Command_PutDomain:
		return checkName(o.PutDomain.GetDomain())
	case *pb.Command_RemoveDomain:
		return checkLength("domain hash", o.RemoveDomain.GetHash(), idLen)
	case *pb.Command_AddAccount:
		return checkNewAccount(o.AddAccount)
	case *pb.Command_SetAccountStatus:
		return checkAccountStatus(o.SetAccountStatus)
	case *pb.Command_ShredAccount:
		return nil
	case *pb.Command_SetCredential:
		return checkCredential(o.SetCredential.GetCredential())
	case *pb.Command_RemoveCredential:
		return checkLength("credential id", o.RemoveCredential.GetId(), idLen)
	case *pb.Command_ChangeAccount:
		return checkAccountChange(o.ChangeAccount)
	case *pb.Command_ReleaseReservation:
		return checkRelease(o.ReleaseReservation)
	case *pb.Command_PutGroup:
		return checkGroup(o.PutGroup)
	case *pb.Command_PutShare:
		return checkShare(o.PutShare.GetOwner(), o.PutShare.GetGrantee())
	case *pb.Command_RemoveShare:
		return checkShare(o.RemoveShare.GetOwner(), o.RemoveShare.GetGrantee())
	case *pb.Command_PutClusterRecord:
		if err := checkBetween("record name", len(o.PutClusterRecord.GetName()), 1, MaxText); err != nil {
			return err
		}
		return checkMaxLength("record", o.PutClusterRecord.GetValue(), MaxBlob)
	case *pb.Command_PutRecord:
		return checkRecord(o.PutRecord)
	case *pb.Command_Audit:
		return checkAudit(o.Audit)
	case *pb.Command_KeepAudit:
		return checkBetween("days", int(o.KeepAudit.GetDays()), MinAuditDays, MaxAuditDays)
	case *pb.Command_BeginRoot:
		if err := checkRootEpoch(o.BeginRoot.GetEpoch()); err != nil {
			return err
		}
		return checkLength("mark", o.BeginRoot.GetMark(), idLen)
	case *pb.Command_UseRoot:
		return checkRootEpoch(o.UseRoot.GetEpoch())
	case *pb.Command_DropRoot:
		return checkRootEpoch(o.DropRoot.GetEpoch())
	case *pb.Command_Reseal:
		return checkReseal(o.Reseal.GetItems())
	}
	return invalidError("no operation")
}

// checkAudit checks a record and its wrapped command, which must be a directory command and
// takes the outer command's level.
func checkAudit(a *pb.Audit) error {
	if err := checkLength("node id", a.GetNode(), idLen); err != nil {
		return err
	}
	if err := checkBetween("record", len(a.GetSealed()), 1, MaxRecord); err != nil {
		return err
	}
	c := a.Command
	if c == nil {
		return nil
	}
	_, isNested := c.Op.(*pb.Command_Audit)
	if isNested || hasEntryFields(c) {
		return invalidError("audited command")
	}
	return checkDirectoryCommand(&pb.Command{Op: c.Op})
}

func checkRootEpoch(e uint32) error { return checkBetween("root epoch", int(e), 1, 1<<31-1) }

func checkReseal(items []*pb.Reseal_Item) error {
	if err := checkBetween("values to reseal", len(items), 1, MaxReseal); err != nil {
		return err
	}
	for _, it := range items {
		what := int(it.GetWhat())
		if err := checkBetween("what to reseal", what, int(pb.Reseal_ACCOUNT), int(pb.Reseal_CLUSTER_RECORD)); err != nil {
			return err
		}
		if err := checkBetween("key to reseal", len(it.GetKey()), 1, MaxText); err != nil {
			return err
		}
		if err := checkBetween("value to reseal", len(it.GetOld()), 1, MaxBlob); err != nil {
			return err
		}
		if err := checkBetween("resealed value", len(it.GetSealed()), 1, MaxBlob); err != nil {
			return err
		}
	}
	return nil
}

func checkTraits(t *pb.AddressTraits) error {
	if t == nil {
		return nil
	}
	return checkLength("skeleton", t.Skeleton, idLen)
}

func checkShare(owner, grantee uint64) error {
	if owner == 0 || grantee == 0 || owner == grantee {
		return invalidError("share")
	}
	return nil
}

func checkCredential(c *pb.Credential) error {
	if err := checkLength("credential id", c.GetId(), idLen); err != nil {
		return err
	}
	if err := checkBetween("scope", len(c.GetScope()), 0, 255); err != nil {
		return err
	}
	if err := checkMaxLength("label", c.GetLabel(), MaxSealedName); err != nil {
		return err
	}
	return checkBetween("verifier", len(c.GetVerifier()), 1, MaxVerifier)
}

func checkNode(n *pb.PutNode) error {
	if err := checkLength("node id", n.GetId(), idLen); err != nil {
		return err
	}
	if err := checkBetween("node name", len(n.GetName()), 1, 255); err != nil {
		return err
	}
	if err := checkBetween("node address", len(n.GetAddress()), 1, 255); err != nil {
		return err
	}
	if err := checkBetween("site", len(n.GetSite()), 0, 255); err != nil {
		return err
	}
	return checkMaxLength("public key", n.GetPublicKey(), MaxVerifier)
}

func checkNewAccount(a *pb.AddAccount) error {
	if a.GetId() == 0 || a.GetGroup() == 0 {
		return invalidError("account id or group")
	}
	if a.Step > MaxStep {
		return invalidError("step")
	}
	if a.Record != nil {
		if err := checkRecord(a.Record); err != nil {
			return err
		}
	}
	if err := checkBetween("wrapped keys", len(a.GetWrappedKeys()), 1, MaxBlob); err != nil {
		return err
	}
	if err := checkName(a.GetAddress()); err != nil {
		return err
	}
	if err := checkTraits(a.GetTraits()); err != nil {
		return err
	}
	return checkCredential(a.GetCredential())
}

func checkAccountStatus(s *pb.SetAccountStatus) error {
	if s.GetStatus() < pb.AccountStatus_OPENING || s.GetStatus() > pb.AccountStatus_CLOSED || len(s.GetFrom()) > 8 {
		return invalidError("account status")
	}
	return nil
}
