package lookup

import (
	"context"
	"hash/maphash"
	"slices"

	"altmail.se/altmail/mailstore"
)

// referenceBuckets is the number of lists in a referenceIndex. With a million references, a search
// compares 250 numbers.
const referenceBuckets = 4096

// referenceSeed keeps outsiders from choosing references with the same hash.
var referenceSeed = maphash.MakeSeed()

// referenceIndex finds accounts by the hashes of their references. A map by the references themselves
// would take five times the memory.
type referenceIndex map[uint32][]reference

type reference struct {
	account mailstore.AccountID
	hash    uint32
}

func hashReference(text string) uint32 { return uint32(maphash.String(referenceSeed, text)) }

// hashReferences returns the distinct hashes of the texts that are not empty, sorted.
func hashReferences(texts []string) []uint32 {
	var hashes []uint32
	for _, text := range texts {
		if text != "" {
			hashes = append(hashes, hashReference(text))
		}
	}
	slices.Sort(hashes)
	return slices.Compact(hashes)
}

// replaceHashes changes the hashes by which an account is found.
func (x referenceIndex) replaceHashes(id mailstore.AccountID, before, after []uint32) {
	if slices.Equal(before, after) {
		return
	}
	for _, hash := range before {
		bucket := hash % referenceBuckets
		x[bucket] = slices.DeleteFunc(x[bucket], func(r reference) bool { return r.account == id })
	}
	for _, hash := range after {
		bucket := hash % referenceBuckets
		x[bucket] = append(x[bucket], reference{id, hash})
	}
}

// FindReference returns, ascending, the accounts that may have a text as their Terms.Customer or among
// their StripeIDs, as this node knows them. The caller must check each, because it compares only hashes.
// It leaves out damaged records, and accounts whose erasure has begun.
func (r *Reader) FindReference(ctx context.Context, text string) ([]mailstore.AccountID, error) {
	hash := hashReference(text)
	var ids []mailstore.AccountID
	err := r.readTable(ctx, func(t *accountTable) error {
		for _, candidate := range t.references[hash%referenceBuckets] {
			if candidate.hash == hash {
				ids = append(ids, candidate.account)
			}
		}
		return nil
	})
	slices.Sort(ids)
	return ids, err
}

// FindCustomer returns, ascending, the accounts whose Terms.Customer is a given reference.
func (r *Reader) FindCustomer(ctx context.Context, customer string) ([]mailstore.AccountID, error) {
	ids, err := r.FindReference(ctx, customer)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(ids, func(id mailstore.AccountID) bool {
		p, _ := r.RecallProfile(id)
		return customer == "" || p.Customer != customer
	}), nil
}
