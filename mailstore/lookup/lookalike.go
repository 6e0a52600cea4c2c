package lookup

import (
	"strings"
	"unicode"

	"golang.org/x/text/unicode/norm"

	"altmail.se/altmail/mailstore"
	"altmail.se/altmail/mailstore/address"
	"altmail.se/altmail/mailstore/state/directory"
)

// prototypes maps characters to the ASCII letters that a reader may take them for. It follows
// Unicode TS 39 section 4 for the digits and for the common Latin, Cyrillic and Greek letters.
// It keeps cl and d apart, because real names such as clara and dara differ only in them.
// Frozen, because the directory stores hashes of the results.
var prototypes = func() map[rune]string {
	all := map[rune]string{}
	for prototype, similar := range map[string]string{
		"a": "аαɑ", "ae": "æ", "b": "вьβ", "c": "сϲς", "d": "ԁðđ", "e": "еε", "g": "ɡ", "h": "һнη", "j": "јϳ", "k": "кκ",
		"l": "1iıіιӏł|!", "o": "0оοσø", "p": "рρ", "q": "ԛ", "rn": "mмμ", "s": "5ѕ$", "ss": "ß", "t": "тτ", "u": "υ",
		"v": "νѵ", "vv": "wԝω", "x": "хχ", "y": "уγ", "z": "ζ",
	} {
		for _, r := range similar {
			all[r] = prototype
		}
	}
	return all
}()

// FoldName returns the skeleton of a local part, which is the same for names that a reader may
// confuse. It drops case, a +tag, accents and punctuation, and replaces characters such as 0, 1
// and m by o, l and rn. Letters of other scripts that resemble no ASCII letter remain.
func FoldName(local string) string {
	if local == CatchAll {
		return local
	}
	local, _, _ = strings.Cut(strings.ToLower(norm.NFKD.String(local)), "+")
	var b strings.Builder
	for _, r := range local {
		if prototype, ok := prototypes[r]; ok {
			b.WriteString(prototype)
		} else if unicode.IsLetter(r) || unicode.IsDigit(r) {
			b.WriteRune(r)
		}
	}
	return b.String()
}

// HashSkeleton returns the keyed hash that an address shares with its look-alikes in the same
// domain. An invalid address is mailstore.ErrNoAddress.
func (r *Reader) HashSkeleton(addr string) (mailstore.Hash, error) {
	local, domain, _ := address.Split(addr)
	domain, err := address.CleanDomain(domain)
	if err != nil {
		return mailstore.Hash{}, err
	}
	// No address has a space, so this is never the hash of one.
	return r.AddressHash("skeleton " + FoldName(local) + "@" + domain)
}

// LookAlike is an address that an account has, or that is reserved for it.
type LookAlike struct {
	Account mailstore.AccountID
	Private bool // see FindPrivateAlias
}

// ListLookAlikes returns the addresses that a reader may take for this one, itself included, as
// this node knows them. It reads no other address.
func (r *Reader) ListLookAlikes(address string) ([]LookAlike, error) {
	skeleton, err := r.HashSkeleton(address)
	if err != nil {
		return nil, err
	}
	snap := r.cfg.Directory.Read()
	defer r.close(snap)
	hashes, err := snap.ListLookAlikes(skeleton)
	if err != nil {
		return nil, err
	}
	var out []LookAlike
	for _, h := range hashes {
		owner, err := r.findHolder(snap, h)
		if err != nil {
			return nil, err
		}
		traits, _, err := snap.Traits(h)
		if err != nil {
			return nil, err
		}
		if owner != 0 {
			out = append(out, LookAlike{Account: owner, Private: traits.Private})
		}
	}
	return out, nil
}

// findHolder returns the account that has an address or its reservation, or 0.
func (r *Reader) findHolder(snap *directory.Reader, h mailstore.Hash) (mailstore.AccountID, error) {
	row, taken, err := snap.AddressByHash(h)
	if err != nil || taken {
		return row.Account, err
	}
	reservation, _, err := snap.Reservation(h)
	if err != nil {
		return 0, err
	}
	if reservation.End <= r.cfg.Directory.Time() {
		return 0, nil
	}
	return reservation.Account, nil
}
