package command

import pb "altmail.se/altmail/mailstore/command/commandpb"

// MaxClusterRecord bounds the JSON of a record of the cluster, in bytes. A Reseal carries the value
// twice, and must fit in one log entry of 512 KiB.
const MaxClusterRecord = 250 << 10

// The bounds of an account's record, in bytes.
const (
	maxRecordName    = 32
	MaxAccountRecord = 512 << 10
)

func checkRecord(c *pb.PutRecord) error {
	if err := checkBetween("record name", len(c.GetName()), 1, maxRecordName); err != nil {
		return err
	}
	return checkMaxLength("record", c.GetValue(), MaxAccountRecord)
}

// The bounds of a ChangeAccount.
const (
	MaxStep          = 4
	maxChangeRecords = 32                           // and as many records of the cluster
	maxReservation   = 36_500 * 24 * 60 * 60 * 1000 // ms
)

func checkAccountChange(c *pb.ChangeAccount) error {
	switch {
	case c == nil || c.GetStep() > MaxStep || c.Reservation > maxReservation || len(c.Records) > maxChangeRecords:
		return invalidError("step, hold or number of records")
	case len(c.ClusterRecords) > maxChangeRecords:
		return invalidError("number of records of the cluster")
	case c.Add != nil && checkName(c.Add) != nil:
		return invalidError("address")
	case checkTraits(c.Traits) != nil, !isHashOrEmpty(c.Main), !isHashOrEmpty(c.Remove):
		return invalidError("address")
	}
	for _, r := range c.Records {
		if err := checkRecord(r); err != nil {
			return err
		}
	}
	return nil
}

func checkRelease(c *pb.ReleaseReservation) error {
	return checkLength("address hash", c.GetHash(), idLen)
}
